package frame

import (
	"reflect"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
)

// structFields returns the fields of a frame's struct by their names in JSON.
func structFields(kind string) map[string]reflect.StructField {
	fields := make(map[string]reflect.StructField)
	for _, field := range reflect.VisibleFields(reflect.TypeOf(new(clientParser).structFor(kind)).Elem()) {
		if !field.Anonymous {
			fields[field.Tag.Get("json")] = field
		}
	}
	return fields
}

// ClientTypes returns the sorted types of frame that any client may send.
func ClientTypes() []string {
	return []string{
		TypeAnswer, TypeAudience, api.KindBroadcast, TypeCancel, TypeDrain, TypeFlush, TypeHello, TypeJob, TypeListen,
		TypeMapDelete, TypeMapGet, TypeMapHold, TypeMapList, TypeMapSet, TypeMapWatch, TypeMaps, TypeMembers,
		api.KindOutbox, api.KindPublish, api.KindPush, TypeQuery, api.KindRequest, api.KindSend, TypeSubscribe,
	}
}

// Fields returns the sorted names of the fields that any client may use in a text frame of one of the ClientTypes.
func Fields(kind string) (names []string) {
	for name, field := range structFields(kind) {
		if field.Tag.Get("frame") != "unlisted" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
