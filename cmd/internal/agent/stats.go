package agent

import (
	"reflect"
	"strings"
	"time"
	"unicode"
)

// snake recursively converts a struct to a map with snake_case keys, for JSON.
func snake(v any) any {
	rv := reflect.ValueOf(v)
	if at, ok := v.(time.Time); ok {
		if at.IsZero() {
			return nil
		}
		return at
	}
	if rv.Kind() == reflect.Slice {
		list := make([]any, rv.Len())
		for i := range list {
			list[i] = snake(rv.Index(i).Interface())
		}
		return list
	}
	if rv.Kind() != reflect.Struct {
		return v
	}
	m := make(map[string]any, rv.NumField())
	for i := range rv.NumField() {
		if f := rv.Type().Field(i); f.IsExported() {
			m[snakeCase(f.Name)] = snake(rv.Field(i).Interface())
		}
	}
	return m
}

func snakeCase(s string) string {
	var b strings.Builder
	runes := []rune(s)
	for i, r := range runes {
		if unicode.IsUpper(r) && i > 0 &&
			(!unicode.IsUpper(runes[i-1]) || i+1 < len(runes) && unicode.IsLower(runes[i+1])) {
			b.WriteByte('_')
		}
		b.WriteRune(unicode.ToLower(r))
	}
	return b.String()
}
