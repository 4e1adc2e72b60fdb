package main

import (
	"bytes"
	"encoding/json"
	"math/rand"
	"os"
	"reflect"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"
)

// Strings that YAML quotes, folds or sorts in different ways.
var words = []string{
	"web", "a10", "a9", "a09", "A_b", "a-b", "yes", "n", "~", "1", "0x1F", "1_000", "1e3",
	"1e999", ".5", "1.2.3", "10:30", "2024-02-03", "2024-13-03", "a: b", "*", "- x", "it's",
	" x", "one\ntwo\n", "one \ntwo", "\x1b[2J", "caf\u00e9", "\U0001f600",
	strings.Repeat("a long line ", 9) + "ends",
}

var documents = []string{`{"f:a":{},"b":[1,2.5,1e-7,12345678.5,null,true]}`, `{}`}

// printSample prints a line with a stored value, and the YAML that kubectl makes of it.
// Seed 0 sets no field, seed 1 every field, and other seeds a random part.
func printSample(k kind, seed int) {
	object := reflect.New(k.goType)
	if seed > 0 {
		filler{rand.New(rand.NewSource(int64(seed))), seed == 1, map[reflect.Type]int{}}.fill(object.Elem())
	}
	filled := object.Interface().(runtime.Object)
	filled.GetObjectKind().SetGroupVersionKind(k.GroupVersionKind)
	codec := protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)
	var stored bytes.Buffer
	check(codec.Encode(filled, &stored))
	decoded, _, err := codec.Decode(stored.Bytes(), nil, nil)
	check(err)
	text, err := yaml.Marshal(decoded)
	check(err)
	sample := map[string]any{"kind": k.String(), "value": stored.Bytes(), "yaml": string(text)}
	check(json.NewEncoder(os.Stdout).Encode(sample))
}

type filler struct {
	*rand.Rand
	isComplete bool
	open       map[reflect.Type]int
}

func (f filler) fill(v reflect.Value) {
	if value := f.special(v.Type()); value != nil {
		v.Set(reflect.ValueOf(value))
		return
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(f.isComplete || f.Intn(2) == 0)
	case reflect.String:
		v.SetString(words[f.Intn(len(words))])
	case reflect.Int32, reflect.Int64:
		v.SetInt([]int64{0, 1, -1, 300, 1<<31 - 1}[f.Intn(5)])
	case reflect.Uint8:
		v.SetUint(uint64(f.Intn(256)))
	case reflect.Float64:
		v.SetFloat([]float64{0, 1, -2.5, 1e30}[f.Intn(4)])
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		f.fill(v.Elem())
	case reflect.Slice:
		for range f.count() {
			v.Set(reflect.Append(v, f.make(v.Type().Elem())))
		}
	case reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for range f.count() {
			v.SetMapIndex(f.make(v.Type().Key()), f.make(v.Type().Elem()))
		}
	case reflect.Struct:
		f.open[v.Type()]++
		for field, value := range v.Fields() {
			if field.Name == "Raw" {
				value.SetBytes([]byte(documents[f.Intn(len(documents))]))
			} else if field.Name != "TypeMeta" && field.Type.Kind() != reflect.Interface &&
				f.open[v.Type()] < 2 && (f.isComplete || f.Intn(3) > 0) {
				f.fill(value)
			}
		}
		f.open[v.Type()]--
	}
}

func (f filler) make(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	f.fill(v)
	return v
}

func (f filler) count() int {
	if f.isComplete {
		return 1
	}
	return f.Intn(3)
}

func (f filler) special(t reflect.Type) any {
	moment := time.Unix(f.Int63n(1<<32), f.Int63n(1e9))
	switch reflect.Zero(t).Interface().(type) {
	case meta.Time:
		return meta.NewTime(moment)
	case meta.MicroTime:
		return meta.NewMicroTime(moment)
	case meta.Duration:
		return meta.Duration{Duration: time.Duration(f.Int63() >> f.Intn(64))}
	case resource.Quantity:
		return resource.MustParse([]string{"0", "2", "1500m", "64Mi", "1e3"}[f.Intn(5)])
	case intstr.IntOrString:
		return intstr.Parse([]string{"0", "-80", "25%", "http"}[f.Intn(4)])
	}
	return nil
}
