// Command fluxwait applies objects to the cluster of $KUBECONFIG and waits until they are healthy, as Flux's
// kustomize-controller does.
//
// Usage: fluxwait FILE TIMEOUT
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/fluxcd/cli-utils/pkg/kstatus/polling"
	"github.com/fluxcd/pkg/ssa"
	"github.com/fluxcd/pkg/ssa/normalize"
	"github.com/fluxcd/pkg/ssa/utils"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

func main() {
	log.SetFlags(0)
	kubeconfig := os.Getenv("KUBECONFIG")
	if len(os.Args) != 3 || kubeconfig == "" {
		log.Fatal("usage: KUBECONFIG=... fluxwait FILE TIMEOUT")
	}
	timeout := must(time.ParseDuration(os.Args[2]))
	objects := must(utils.ReadObjects(must(os.Open(os.Args[1]))))
	check(normalize.UnstructuredList(objects))

	config := must(clientcmd.BuildConfigFromFlags("", kubeconfig))
	config.QPS = -1
	cluster := must(client.New(config, client.Options{}))
	poller := polling.NewStatusPoller(cluster, cluster.RESTMapper(), polling.Options{})
	owner := ssa.Owner{Field: "kustomize-controller", Group: "kustomize.toolkit.fluxcd.io"}
	manager := ssa.NewResourceManager(cluster, poller, owner)

	applied := must(manager.ApplyAllStaged(context.Background(), objects, ssa.DefaultApplyOptions()))
	options := ssa.WaitOptions{Interval: 200 * time.Millisecond, Timeout: timeout, FailFast: true}
	check(manager.WaitForSet(applied.ToObjMetadataSet(), options))
	fmt.Println("healthy")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
