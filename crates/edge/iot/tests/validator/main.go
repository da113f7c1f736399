// Command validator decodes request bodies with the types of EdgeX 3.1 and 4.0, which validate them.
//
// Each line of standard input is {"route": "POST device", "body": [...]}. For each it prints a line
// [{"error": "..."} or {"decoded": [...]}, ...] with one entry for each EdgeX version.
package main

import (
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"

	v3 "github.com/edgexfoundry/go-mod-core-contracts/v3/dtos/requests"
	v4 "github.com/edgexfoundry/go-mod-core-contracts/v4/dtos/requests"
)

func targets(route string) []any {
	switch route {
	case "POST device":
		return []any{&[]v3.AddDeviceRequest{}, &[]v4.AddDeviceRequest{}}
	case "PATCH device":
		return []any{&[]v3.UpdateDeviceRequest{}, &[]v4.UpdateDeviceRequest{}}
	case "POST deviceservice":
		return []any{&[]v3.AddDeviceServiceRequest{}, &[]v4.AddDeviceServiceRequest{}}
	case "PATCH deviceservice":
		return []any{&[]v3.UpdateDeviceServiceRequest{}, &[]v4.UpdateDeviceServiceRequest{}}
	case "POST deviceprofile", "PUT deviceprofile":
		return []any{&[]v3.DeviceProfileRequest{}, &[]v4.DeviceProfileRequest{}}
	}
	log.Fatalf("EdgeX has no route %q", route)
	return nil
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var request struct {
			Route string
			Body  json.RawMessage
		}
		if err := input.Decode(&request); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		var verdicts []map[string]any
		for _, target := range targets(request.Route) {
			if err := json.Unmarshal(request.Body, target); err != nil {
				verdicts = append(verdicts, map[string]any{"error": err.Error()})
			} else {
				verdicts = append(verdicts, map[string]any{"decoded": target})
			}
		}
		if err := output.Encode(verdicts); err != nil {
			log.Fatal(err)
		}
	}
}
