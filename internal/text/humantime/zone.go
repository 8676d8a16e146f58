package humantime

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"
)

// uniqueZones has the offsets of common abbreviations that have only one meaning. It omits those like CST (Chicago and
// China), IST (India, Ireland and Israel) and PST (California and the Philippines).
var uniqueZones = map[string]string{
	"Z": "+00", "UTC": "+00", "GMT": "+00",
	"WET": "+00", "WEST": "+01", "CET": "+01", "CEST": "+02", "EET": "+02", "EEST": "+03",
	"EST": "-05", "EDT": "-04", "MST": "-07", "MDT": "-06", "PDT": "-07",
	"HKT": "+08", "JST": "+09", "KST": "+09", "AEST": "+10", "AEDT": "+11", "NZST": "+12", "NZDT": "+13",
}

// zoneOffset returns how far a zone is ahead of UTC when its clocks show wall. Package time cannot do this, because
// it treats an unknown abbreviation as UTC.
func zoneOffset(zone string, wall time.Time, local *time.Location) (time.Duration, error) {
	if zone == "" {
		return 0, errors.New("it has no time zone")
	}
	for _, layout := range []string{"-07", "-0700", "-07:00"} {
		if t, err := time.Parse(layout, cmp.Or(uniqueZones[zone], zone)); err == nil {
			_, offset := zoneOf(t)
			return offset, nil
		}
	}
	if local != nil {
		// Try the offsets on both sides of a possible daylight saving transition.
		for _, days := range []int{-1, 1} {
			_, offset := zoneOf(wall.AddDate(0, 0, days).In(local))
			if name, actual := zoneOf(wall.Add(-offset).In(local)); name == zone && actual == offset {
				return offset, nil
			}
		}
	}
	return 0, fmt.Errorf("the time zone %s is ambiguous or unknown", zone)
}

func zoneOf(t time.Time) (name string, offset time.Duration) {
	name, seconds := t.Zone()
	return strings.ToUpper(name), time.Duration(seconds) * time.Second
}
