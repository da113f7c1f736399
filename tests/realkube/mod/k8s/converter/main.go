// Serves the conversion webhook of Kubernetes' end-to-end tests, which agnhost itself starts only inside a pod.
//
// usage: converter ADDRESS CERTIFICATE KEY
package main

import (
	"log"
	"net/http"
	"os"

	"k8s.io/kubernetes/test/images/agnhost/crd-conversion-webhook/converter"
)

func main() {
	log.Fatal(http.ListenAndServeTLS(os.Args[1], os.Args[2], os.Args[3], http.HandlerFunc(converter.ServeExampleConvert)))
}
