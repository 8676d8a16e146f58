package codec

import (
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/scan"
)

type cents struct{ n int }

func (c cents) MarshalText() ([]byte, error) { return fmt.Append(nil, c.n), nil }

type money struct {
	Currency string
	cents    int
}

func (m *money) MarshalJSON() ([]byte, error) { return fmt.Append(nil, m.cents), nil }

type tree struct {
	Children []*tree
	Value    any
	At       time.Time
}

type dated struct {
	At time.Time `json:"at"`
}

func TestMsgpackRefusesToLoseAValue(t *testing.T) {
	type date time.Time
	amount := big.NewInt(12345)
	for name, v := range map[string]any{
		"pointer":           amount,
		"field":             struct{ Share *big.Rat }{big.NewRat(1, 3)},
		"text marshaler":    struct{ Price cents }{cents{250}},
		"partly exported":   money{"EUR", 250},
		"slice":             []*big.Int{nil, amount},
		"array":             [1]cents{{250}},
		"map value":         map[string]cents{"a": {250}},
		"map key":           map[cents]int{{250}: 1},
		"interface":         map[string]any{"a": []any{1, amount}},
		"recursive":         tree{Children: []*tree{{Value: amount}}},
		"no exported field": date(time.Now()),
		"error":             struct{ Err error }{errors.New("lost")},
		"complex":           struct{ C complex128 }{1i},
		"function":          []any{t.Name},
		"channel":           struct{ C chan int }{make(chan int)},
		"embedded": struct {
			*big.Int
			Name string
		}{amount, "a"},
		"embedded unexported pointer": struct {
			*dated
			Name string
		}{&dated{}, "a"},
		"beside an embedded time": struct {
			time.Time
			Name string
		}{time.Now(), "a"},
	} {
		if b, err := (Msgpack{}).Marshal(v); !errors.As(err, new(*TypeError)) {
			t.Errorf("%s: got %x, %v; want a TypeError", name, b, err)
		}
	}
	loop := map[string]any{}
	loop["self"] = loop
	if _, err := (Msgpack{}).Marshal(loop); err == nil {
		t.Error("a map that contains itself was encoded")
	}
}

func TestMsgpackEncodesWhatLosesNothing(t *testing.T) {
	type record struct {
		sync.Mutex
		dated
		At      string `json:"at"` // shadows the time
		Addr    netip.Addr
		IP      net.IP
		Amount  *big.Int
		Omitted cents `json:"-"`
		OnDone  func()
		Set     map[string]struct{}
		Tree    tree
		cache   *big.Int
	}
	want := &record{At: "noon", Addr: netip.MustParseAddr("10.0.0.1"), IP: net.IP{10, 0, 0, 1}, Set: map[string]struct{}{"a": {}},
		Tree: tree{Children: []*tree{{Value: "20310301", At: time.Unix(1, 0).UTC()}}}}
	want.Lock()
	want.cache = big.NewInt(1)
	b, err := Msgpack{}.Marshal(want)
	want.Unlock()
	want.cache = nil
	got := new(record)
	if err = errors.Join(err, Msgpack{}.Unmarshal(b, got)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestMsgpackRefusesToMisreadAValue(t *testing.T) {
	type object = map[string]any
	for name, c := range map[string]struct{ sent, into, want any }{
		"string as a time":   {"20310301", new(time.Time), scan.ErrType},
		"bytes as a time":    {[]byte("2031"), new(*time.Time), scan.ErrType},
		"embedded field":     {object{"at": "2031"}, new(struct{ dated }), scan.ErrType},
		"struct as an array": {[]string{"2031"}, new(dated), scan.ErrType},
		"map key":            {object{"2031": 1}, new(map[time.Time]int), scan.ErrType},
		"recursive":          {object{"Children": []any{object{"At": "2031"}}}, new(tree), scan.ErrType},
		"lost by the sender": {object{"Amount": object{}}, new(struct{ Amount *big.Int }), new(*TypeError)},
		"complex":            {object{"C": 1}, new(struct{ C complex128 }), new(*TypeError)},
	} {
		t.Run(name, func(t *testing.T) {
			b, err := Msgpack{}.Marshal(c.sent)
			if err != nil {
				t.Fatal(err)
			}
			wantError(t, Msgpack{}.Unmarshal(b, c.into), c.want, "")
		})
	}
}
