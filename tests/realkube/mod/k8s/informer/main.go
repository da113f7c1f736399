// Command informer follows the ConfigMaps of a namespace with client-go: informer KUBECONFIG NAMESPACE.
//
// After each change it prints all that it holds, as "holds: NAME@VERSION ...". client-go's log tells why a watch ended.
package main

import (
	"flag"
	"fmt"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/runtime"
	informers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/klog/v2"
)

func main() {
	klog.InitFlags(nil)
	flag.Parse()
	config, err := clientcmd.BuildConfigFromFlags("", flag.Arg(0))
	runtime.Must(err)
	informer := informers.NewConfigMapInformer(kubernetes.NewForConfigOrDie(config), flag.Arg(1), 0, nil)
	tell := func(any) {
		var held []string
		for _, object := range informer.GetStore().List() {
			configMap := object.(*core.ConfigMap)
			held = append(held, configMap.Name+"@"+configMap.ResourceVersion)
		}
		slices.Sort(held)
		fmt.Println("holds:", strings.Join(held, " "))
	}
	_, err = informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    tell,
		UpdateFunc: func(_, object any) { tell(object) },
		DeleteFunc: tell,
	})
	runtime.Must(err)
	informer.Run(make(chan struct{}))
}
