// Command informer follows the ConfigMaps of a namespace with client-go: informer KUBECONFIG NAMESPACE.
//
// After each change it prints all that it holds, as "holds: NAME@VERSION ...". client-go's log tells why a watch ended.
// With a third argument, "fleet", a Reflector follows the search API instead, and prints "holds: CLUSTER/NAME ..." five times a second.
package main

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"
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
	if flag.Arg(2) == "fleet" {
		reflectFleet(kubernetes.NewForConfigOrDie(config), flag.Arg(1))
	}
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

// reflectFleet never returns.
func reflectFleet(client *kubernetes.Clientset, namespace string) {
	store := cache.NewStore(func(object any) (string, error) {
		configMap := object.(*core.ConfigMap)
		return configMap.Annotations["shadow.clusterpedia.io/cluster-name"] + "/" + configMap.Name, nil
	})
	source := cache.NewListWatchFromClient(client.CoreV1().RESTClient(), "configmaps", namespace, fields.Everything())
	go cache.NewReflector(source, &core.ConfigMap{}, store, 0).Run(make(chan struct{}))
	for range time.Tick(200 * time.Millisecond) {
		held := store.ListKeys()
		slices.Sort(held)
		fmt.Println("holds:", strings.Join(held, " "))
	}
}
