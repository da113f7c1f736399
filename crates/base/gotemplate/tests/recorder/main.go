// Command recorder writes the fixture that tests/it/oracle.rs replays: templates, and what Go's text/template with
// sprig makes of them. In this folder:
//
//	go run . | gzip -9n > ../data/answers.jsonl.gz
//
// The templates are the lines of cases.txt, then expansions of grammar.txt; the data is ../data/input.json. Each line of
// output is [template, output], with null as the output where Go fails. With -ask it answers the lines of standard input.
package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"regexp"
	"strings"
	"text/template"
	"time"

	"github.com/Masterminds/sprig/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// unstructured gives numbers the types that Kubernetes' JSON decoder gives them.
func unstructured(value any) any {
	switch value := value.(type) {
	case json.Number:
		if whole, err := value.Int64(); err == nil {
			return whole
		}
		return must(value.Float64())
	case []any:
		for i := range value {
			value[i] = unstructured(value[i])
		}
	case map[string]any:
		for key := range value {
			value[key] = unstructured(value[key])
		}
	}
	return value
}

var (
	input     = must(os.ReadFile("../data/input.json"))
	functions = sprig.TxtFuncMap()
	symbol    = regexp.MustCompile(`<[A-Z][A-Za-z]*>`)
	// In the text files, these stand for what a line cannot hold.
	whitespace = strings.NewReplacer("␤", "\n", "␉", "\t", "␠", " ", "∅", "")
)

func render(text string) (output string, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	// Go has no limits: a range over a large number would fill the machine's memory.
	watchdog := time.AfterFunc(2*time.Second, func() { log.Fatalf("this template runs too long: %s", text) })
	defer watchdog.Stop()
	parsed, err := template.New("").Funcs(functions).Parse(text)
	if err != nil {
		return "", err
	}
	// Decoded anew each time: set and merge change it.
	var data any
	decoder := json.NewDecoder(bytes.NewReader(input))
	decoder.UseNumber()
	must(0, decoder.Decode(&data))
	var out strings.Builder
	err = parsed.Execute(&out, unstructured(data))
	return out.String(), err
}

// lines returns the lines that are neither empty nor comments.
func lines(text []byte) (kept []string) {
	for line := range strings.SplitSeq(string(text), "\n") {
		if line != "" && !strings.HasPrefix(line, "#") {
			kept = append(kept, line)
		}
	}
	return kept
}

// grammar maps a symbol to its alternatives.
type grammar map[string][]string

func readGrammar() grammar {
	rules := grammar{}
	for _, line := range lines(must(os.ReadFile("grammar.txt"))) {
		name, alternatives, _ := strings.Cut(line, " = ")
		rules["<"+name+">"] = append(rules["<"+name+">"], strings.Split(alternatives, " ¦ ")...)
	}
	return rules
}

// expand replaces symbols by random alternatives; deep down by the first, which never recurses.
func (rules grammar) expand(text string, depth int, random *rand.Rand) string {
	return symbol.ReplaceAllStringFunc(text, func(name string) string {
		alternatives := rules[name]
		if len(alternatives) == 0 {
			log.Fatalf("grammar.txt has no rule for %s", name)
		}
		choice := 0
		if depth < 8 {
			choice = random.Intn(len(alternatives))
		}
		return rules.expand(alternatives[choice], depth+1, random)
	})
}

func main() {
	seed := flag.Int64("seed", 1, "seed of the generator")
	count := flag.Int("count", 14000, "number of distinct templates")
	ask := flag.Bool("ask", false, "answer the templates on standard input, one a line")
	flag.Parse()
	time.Local = time.UTC
	log.SetFlags(0)
	out := bufio.NewWriter(os.Stdout)
	defer out.Flush()
	if *ask {
		for _, line := range lines(must(io.ReadAll(os.Stdin))) {
			output, err := render(whitespace.Replace(line))
			fmt.Fprintf(out, "%s => %q %v\n", line, output, err)
		}
		return
	}
	encoder := json.NewEncoder(out)
	encoder.SetEscapeHTML(false)
	seen, failures := map[string]bool{}, 0
	record := func(text string) {
		text = whitespace.Replace(text)
		if seen[text] {
			return
		}
		var answer any
		if output, err := render(text); err != nil {
			failures++
		} else if len(output) > 2000 {
			return
		} else {
			answer = output
		}
		seen[text] = true
		must(0, encoder.Encode([]any{text, answer}))
	}
	for _, line := range lines(must(os.ReadFile("cases.txt"))) {
		record(line)
	}
	rules, random := readGrammar(), rand.New(rand.NewSource(*seed))
	for len(seen) < *count {
		record(rules.expand("<Template>", 0, random))
	}
	log.Printf("%d templates, of which %d fail", len(seen), failures)
}
