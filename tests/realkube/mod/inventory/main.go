// Command inventory lists the pods of a namespace in every cluster that has a ClusterProfile.
//
// Usage: inventory HUB_KUBECONFIG PROVIDER_FILE NAMESPACE
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	corev1 "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/clientcmd"
	inventory "sigs.k8s.io/cluster-inventory-api/client/clientset/versioned/typed/apis/v1alpha2"
	"sigs.k8s.io/cluster-inventory-api/pkg/access"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: inventory HUB_KUBECONFIG PROVIDER_FILE NAMESPACE")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	hub := inventory.NewForConfigOrDie(must(clientcmd.BuildConfigFromFlags("", os.Args[1])))
	providers := must(access.NewFromFile(os.Args[2]))
	for _, profile := range must(hub.ClusterProfiles("").List(ctx, metav1.ListOptions{})).Items {
		member := corev1.NewForConfigOrDie(must(providers.BuildConfigFromCP(&profile)))
		for _, pod := range must(member.Pods(os.Args[3]).List(ctx, metav1.ListOptions{})).Items {
			fmt.Println(profile.Spec.DisplayName, pod.Name)
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
