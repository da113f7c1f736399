// Command oidc-provider serves mockoidc on a loopback port, with a page on which a test picks its user.
//
// The client is "console", with the secret "console-secret". A user's name is their address, and their first group is
// its domain. POST /groups?user=NAME&group=A replaces a user's groups, and POST /revoke?user=NAME ends their sessions.
package main

import (
	"fmt"
	"html"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"

	"github.com/oauth2-proxy/mockoidc"
)

func main() {
	provider, err := mockoidc.NewServer(nil)
	if err != nil {
		log.Fatal(err)
	}
	provider.ClientID, provider.ClientSecret = "console", "console-secret"
	users := map[string]*mockoidc.MockUser{}
	var lock sync.Mutex
	user := func(name string) *mockoidc.MockUser {
		if users[name] == nil {
			_, domain, _ := strings.Cut(name, "@")
			users[name] = &mockoidc.MockUser{Subject: name, Email: name, EmailVerified: true, Groups: []string{domain}}
		}
		return users[name]
	}
	mux := http.NewServeMux()
	mux.HandleFunc(mockoidc.DiscoveryEndpoint, provider.Discovery)
	mux.HandleFunc(mockoidc.JWKSEndpoint, provider.JWKS)
	// As the standard has it, there is no refresh token without offline_access and prompt=consent.
	mockoidc.ScopesSupported = append(mockoidc.ScopesSupported, "offline_access")
	consented := map[string]bool{}
	mux.HandleFunc(mockoidc.TokenEndpoint, func(w http.ResponseWriter, r *http.Request) {
		response := httptest.NewRecorder()
		provider.Token(response, r)
		body := response.Body.String()
		if session := provider.SessionStore.Store[r.FormValue("code")]; session != nil && !consented[session.OIDCNonce] {
			body = strings.Replace(body, `"refresh_token"`, `"withheld"`, 1)
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(response.Code)
		if _, err := fmt.Fprint(w, body); err != nil {
			log.Print(err)
		}
	})
	mux.HandleFunc(mockoidc.AuthorizationEndpoint, func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("code_challenge_method") != "S256" {
			http.Error(w, "PKCE is required", http.StatusBadRequest)
			return
		}
		if name := r.FormValue("user"); name != "" {
			consented[r.FormValue("nonce")] = r.FormValue("prompt") == "consent"
			provider.QueueUser(user(name))
			provider.Authorize(w, r)
			return
		}
		page := `<!doctype html><form><input name="user" aria-label="User">`
		for key := range r.Form {
			page += fmt.Sprintf(`<input type="hidden" name="%s" value="%s">`, html.EscapeString(key), html.EscapeString(r.FormValue(key)))
		}
		if _, err := fmt.Fprint(w, page, "</form>"); err != nil {
			log.Print(err)
		}
	})
	mux.HandleFunc("POST /groups", func(_ http.ResponseWriter, r *http.Request) {
		user(r.FormValue("user")).Groups = r.URL.Query()["group"]
	})
	mux.HandleFunc("POST /revoke", func(_ http.ResponseWriter, r *http.Request) {
		for id, session := range provider.SessionStore.Store {
			if session.User.ID() == r.FormValue("user") {
				delete(provider.SessionStore.Store, id)
			}
		}
	})
	// mockoidc is not safe for concurrent use.
	provider.Server = &http.Server{
		Addr: net.JoinHostPort("127.0.0.1", os.Args[1]),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			lock.Lock()
			defer lock.Unlock()
			mux.ServeHTTP(w, r)
		}),
	}
	log.Fatal(provider.Server.ListenAndServe())
}
