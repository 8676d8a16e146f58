package humantime

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"0": 0, "1h30m": 90 * time.Minute, "7d": 168 * time.Hour, "1d12h": 36 * time.Hour, "1.5d": 36 * time.Hour,
		"-1d12h": -36 * time.Hour, "0d5s": 5 * time.Second, "106751d": 106751 * 24 * time.Hour,
	} {
		if got, ok := ParseDuration(text); !ok || got != want {
			t.Errorf("%q: got %v, %t; want %v", text, got, ok, want)
		}
	}
	for _, text := range []string{"", "5", "d", "1d1d", "1h1d", "1d-1h", "1d12", "1day", "1y", "106752d", "-106752d", "106751d24h"} {
		if got, ok := ParseDuration(text); ok {
			t.Errorf("%q is accepted as %v", text, got)
		}
	}
	for text, want := range map[string]time.Duration{"1.5": 1500 * time.Millisecond, "1d": 24 * time.Hour, "NaN": 0, "1e30": 0} {
		if got, ok := ParseDurationOrSeconds(text); got != want || ok != (want != 0) {
			t.Errorf("%q: got %v, %t; want %v", text, got, ok, want)
		}
	}
}

var sameInstant = []string{
	"2031-03-01T14:00:00Z", "2031-03-01t14:00:00z", "2031-03-01T15+01:00", "2031-03-01T15:00+01:00", "2031-03-01T09:00:00-0500",
	"2031-03-01T15:00:00,000000000+01:00", "2031-03-01 09:00:00.000000000-05:00", "2031-03-01 14:00 UTC\n",
	"Sat, 01 Mar 2031 19:30:00 +0530", "Sat, 01 Mar 2031 14:00:00 GMT",
	"Sat Mar  1 14:00:00 UTC 2031", "Sat Mar  1 11:00:00 -03 2031", "Sat Mar  1 19:45:00 +0545 2031", "Sat Mar  1 03:00:00 PM CET 2031",
	"Sat  1 Mar 14:00:00 GMT 2031", "Sat 01 Mar 2031 09:00:00 AM EST", "@1930140000", "1930140000", "1930140000.000000000",
}

func TestParseTime(t *testing.T) {
	for _, text := range sameInstant {
		if got, err := ParseTime(text, nil); err != nil || !got.Equal(time.Date(2031, 3, 1, 14, 0, 0, 0, time.UTC)) {
			t.Errorf("%q: got %v, %v; want 2031-03-01 14:00 UTC", text, got, err)
		}
	}
	for text, want := range map[string]string{
		"2031-02-30T09:30:00Z":         "does not exist",
		"Sun Feb 30 09:30:00 UTC 2031": "does not exist",
		"2031-03-01T25:00Z":            "does not exist",
		"2031-03-01T09:30:00":          "no time zone",
		"2031-03-01":                   "no time zone",
		"Sat Mar 1 03:00:00 PM 2031":   "no time zone",
		"Sat Mar 1 09:30:00 CST 2031":  "CST is ambiguous",
		"Mon Mar 1 09:30:00 UTC 2031":  "is a Saturday",
		"2031-03-01 09:30 GMT+3":       "not recognized",
		"2031-03-01T09:30:00 0100":     "not recognized", // an unescaped + in a URL
		"20310301":                     "10 digits",
		"1930140000000":                "in seconds",
		"tomorrow":                     "not recognized",
	} {
		if got, err := ParseTime(text, time.UTC); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is %v, %v; want %q", text, got, err, want)
		}
	}
}

func TestLocalAbbreviations(t *testing.T) {
	for _, name := range []string{"America/Chicago", "Asia/Shanghai", "Asia/Kolkata", "Europe/Dublin", "Pacific/Guam"} {
		local, err := time.LoadLocation(name)
		if err != nil {
			t.Fatal(err)
		}
		for hour := range 10 * 24 { // includes the hours that are repeated when daylight saving time ends
			want := time.Date(2031, 10, 25, hour, 30, 0, 0, time.UTC).In(local)
			if got, err := ParseTime(want.Format(time.UnixDate), local); err != nil || !got.Equal(want) {
				t.Fatalf("%v is read as %v, %v", want, got, err)
			}
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range append([]string{"1d12h", "-1.5d", "1e3", "2h45m"}, sameInstant...) {
		fuzzing.Add(f, []byte(text))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		text := string(b)
		d, ok := ParseDurationOrSeconds(text)
		if d != 0 && (d < 0) != strings.HasPrefix(text, "-") {
			t.Errorf("%q overflows to %v", text, d)
		}
		if want, err := time.ParseDuration(text); err == nil && len(text) <= maxLength && (!ok || d != want) {
			t.Errorf("%q is %v, want %v", text, d, want)
		}
		at, err := ParseTime(text, nil)
		if other, _ := ParseTime(text, time.FixedZone("CST", 8*3600)); err == nil && !other.Equal(at) {
			t.Errorf("%q is %v, but %v in another time zone", text, at, other)
		}
	})
}
