// Prints the table of Kubernetes' kinds and fields that revstore_commands.render reads, or with
// -samples, objects of every kind as Kubernetes' own code encodes them.
package main

import (
	"flag"
	"reflect"
	"slices"
	"strings"

	extensions "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	extensionsbeta "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1beta1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
	registration "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1"
	registrationbeta "k8s.io/kube-aggregator/pkg/apis/apiregistration/v1beta1"
)

type kind struct {
	schema.GroupVersionKind
	goType reflect.Type
}

func main() {
	count := flag.Int("samples", 0, "print this many samples of each kind")
	only := flag.String("only", "", "the kinds to sample, separated by commas")
	flag.Parse()
	kinds := storedKinds()
	if *count == 0 {
		printTable(kinds)
	}
	for _, each := range kinds {
		if *only == "" || slices.Contains(strings.Split(*only, ","), each.String()) {
			for seed := range *count {
				printSample(each, seed)
			}
		}
	}
}

func (k kind) String() string {
	return k.GroupVersion().String() + "/" + k.Kind
}

// storedKinds returns the kinds that have an object's metadata, in every version.
func storedKinds() (kinds []kind) {
	check(extensions.AddToScheme(scheme.Scheme))
	check(extensionsbeta.AddToScheme(scheme.Scheme))
	check(registration.AddToScheme(scheme.Scheme))
	check(registrationbeta.AddToScheme(scheme.Scheme))
	for name, goType := range scheme.Scheme.AllKnownTypes() {
		if _, found := goType.FieldByName("ObjectMeta"); found {
			kinds = append(kinds, kind{name, goType})
		}
	}
	slices.SortFunc(kinds, func(a, b kind) int {
		return strings.Compare(a.String(), b.String())
	})
	return kinds
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
