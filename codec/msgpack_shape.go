package codec

import (
	"cmp"
	"encoding"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	msgpack "github.com/hashicorp/go-msgpack/v2/codec"
)

// go-msgpack silently drops what it cannot encode, and decodes some strings as times. This file finds the parts of a Go
// type in which that can happen, so that Msgpack can return an error instead.

// A shape describes those parts of a type. It is nil if the type has none.
type shape struct {
	t         reflect.Type
	isOpaque  bool              // go-msgpack cannot represent values of t
	key, elem *shape            // for a map, pointer, slice or array
	fields    []shapeField      // the encoded fields of a struct, in order
	byName    map[string]*shape // the shapes of those fields, unless nil
	dropped   [][]int           // the indexes of the fields that go-msgpack omits although they hold data
}

type shapeField struct {
	name  string
	index []int
	shape *shape
}

var (
	shapes   sync.Map // maps a reflect.Type to its *shape
	timeType = reflect.TypeFor[time.Time]()
)

func shapeOf(t reflect.Type) *shape {
	s, ok := shapes.Load(t)
	if !ok {
		s, _ = shapes.LoadOrStore(t, shapeBuilder{}.build(t))
	}
	return s.(*shape)
}

// A shapeBuilder holds the types that have been visited, so that a recursive type refers to its own shape.
type shapeBuilder map[reflect.Type]*shape

func (b shapeBuilder) build(t reflect.Type) *shape {
	if s, ok := b[t]; ok {
		return s
	}
	s := &shape{t: t, byName: make(map[string]*shape)}
	b[t] = s
	switch kind := t.Kind(); {
	case t == timeType, kind == reflect.Interface:
		return s
	case encodesItself(t):
		s.dropped = fieldsBesideMarshaler(t)
	case kind == reflect.Struct:
		s.isOpaque = hasMarshaler(t) && !hasExportedField(t)
		b.addFields(s, t, nil, !hasExportedField(t))
		s.resolveNames()
	case kind == reflect.Map:
		s.key, s.elem = b.build(t.Key()), b.build(t.Elem())
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Array:
		s.elem = b.build(t.Elem())
	default:
		s.isOpaque = slices.Contains(opaqueKinds, kind)
	}
	if !s.isOpaque && s.key == nil && s.elem == nil && len(s.byName)+len(s.dropped) == 0 {
		b[t] = nil
	}
	return b[t]
}

var opaqueKinds = []reflect.Kind{reflect.Func, reflect.Chan, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer}

const maxEmbedding = 14 // go-msgpack's limit

// addFields adds the fields of t, which is s.t or is embedded in it at the given index, by the rules of go-msgpack. The
// unexported fields count as data if isHidden is set or t has a marshaler, which would encode them.
func (b shapeBuilder) addFields(s *shape, t reflect.Type, at []int, isHidden bool) {
	isHidden = isHidden || hasMarshaler(t)
	for f := range t.Fields() {
		tag := cmp.Or(f.Tag.Get("codec"), f.Tag.Get("json"))
		name, _, _ := strings.Cut(tag, ",")
		index, inner := slices.Concat(at, f.Index), f.Type
		if inner.Kind() == reflect.Pointer {
			inner = inner.Elem()
		}
		isEmbedded := f.Anonymous && inner.Kind() == reflect.Struct
		switch {
		case tag == "-", len(index) > maxEmbedding:
		case isEmbedded && name == "" && (f.IsExported() || inner == f.Type):
			b.addFields(s, inner, index, isHidden && !hasExportedField(s.t))
		case f.IsExported():
			s.fields = append(s.fields, shapeField{cmp.Or(name, f.Name), index, b.build(f.Type)})
		case isHidden, isEmbedded && hasExportedField(inner):
			s.dropped = append(s.dropped, index)
		}
	}
}

// resolveNames removes the fields that a less deeply embedded one shadows, and fills in byName.
func (s *shape) resolveNames() {
	all := slices.Clone(s.fields)
	s.fields = slices.DeleteFunc(s.fields, func(f shapeField) bool {
		return slices.ContainsFunc(all, func(other shapeField) bool { return other.name == f.name && len(other.index) < len(f.index) })
	})
	for _, f := range s.fields {
		if f.shape != nil {
			s.byName[f.name] = f.shape
		}
	}
}

// fieldsBesideMarshaler returns the other exported fields of a struct that embeds a type such as time.Time. The struct
// inherits that type's MarshalBinary method, which ignores them.
func fieldsBesideMarshaler(t reflect.Type) (others [][]int) {
	if t.Kind() != reflect.Struct {
		return nil
	}
	inherits := false
	for f := range t.Fields() {
		if f.Anonymous && implements[encoding.BinaryMarshaler](f.Type) {
			inherits = true
		} else if f.IsExported() && cmp.Or(f.Tag.Get("codec"), f.Tag.Get("json")) != "-" {
			others = append(others, f.Index)
		}
	}
	if !inherits {
		return nil
	}
	return others
}

func implements[I any](t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[I]()) || reflect.PointerTo(t).Implements(reflect.TypeFor[I]())
}

func encodesItself(t reflect.Type) bool {
	return t.Kind() != reflect.Pointer &&
		(implements[msgpack.Selfer](t) || implements[encoding.BinaryMarshaler](t) && implements[encoding.BinaryUnmarshaler](t))
}

func hasMarshaler(t reflect.Type) bool {
	return implements[encoding.TextMarshaler](t) || implements[json.Marshaler](t) || implements[encoding.BinaryMarshaler](t)
}

func hasExportedField(t reflect.Type) bool {
	return slices.ContainsFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool {
		return f.IsExported() && !(f.Anonymous && f.Type.Kind() == reflect.Struct)
	})
}
