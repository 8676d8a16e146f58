package api

import (
	"net/url"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestEveryOptionSurvivesTheQuery(t *testing.T) {
	for _, declared := range reflect.VisibleFields(reflect.TypeFor[SendOptions]()) {
		var want SendOptions
		switch field := reflect.ValueOf(&want).Elem().FieldByIndex(declared.Index); field.Kind() {
		case reflect.Struct:
		case reflect.Bool:
			field.SetBool(true)
		case reflect.String:
			field.SetString("a &=?")
		default:
			field.SetInt(int64(time.Second))
		}
		if got, err := ParseSendOptions(want.Query()); err != nil || got != want {
			t.Errorf("%+v arrives as %+v, %v", want, got, err)
		}
	}
}

func FuzzTarget(f *testing.F) {
	fuzzing.Add(f, "node=n&topic=t&wait=1&ttl=1m&key=k&owner=o")
	fuzzing.Add(f, "ttl=-1s&alive=maybe")
	fuzzing.Add(f, "result=1&delay=1h&at=2031-03-01T09:30:00Z&attempts=3")
	f.Fuzz(func(t *testing.T, query string) {
		q, _ := url.ParseQuery(query)
		to, err := ParseSendOptions(q)
		if err != nil {
			return
		}
		if again, err := ParseSendOptions(to.Query()); err != nil || again != to {
			t.Errorf("%+v became %+v, %v after a round trip", to, again, err)
		}
	})
}

func TestTimeThatMeansNowMakesAJob(t *testing.T) {
	for name, value := range map[string]string{"delay": "0s", "at": "0001-01-01T00:00:00Z"} {
		if to, err := ParseSendOptions(map[string][]string{name: {value}}); err != nil || to.Start().IsZero() {
			t.Errorf("%s=%s: got %+v, %v; want a start time", name, value, to.JobOptions, err)
		}
	}
}
