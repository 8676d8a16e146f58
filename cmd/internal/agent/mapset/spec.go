package mapset

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/text/humantime"
)

const optionOwned = "owned"

// Spec names a map and its option. It is written NAME, NAME:owned or NAME:AGE.
type Spec struct {
	Name string
	cluster.MapOptions
}

func ParseSpec(text string) (Spec, error) {
	name, option, hasOption := strings.Cut(text, ":")
	if valid.Service(name) != nil {
		return Spec{}, fmt.Errorf("%.80q is not a valid map name; use 1 to 63 letters, digits and . _ - /, beginning with a letter or digit, and put any option after a colon", name)
	}
	s := Spec{Name: name,
		Owned: option == optionOwned}
	if !hasOption || s.Owned {
		return s, nil
	}
	s.MaxAge, _ = humantime.ParseDuration(option) // 0 if it is invalid
	if s.MaxAge < time.Millisecond {
		return Spec{}, fmt.Errorf("%.40q is not a map option; use %s:owned, or a maximum age in s, m, h or d, such as %[2]s:24h", option, name)
	}
	return s, nil
}

// ParseSpecs parses a list of Specs. A map may be repeated with the same option.
func ParseSpecs(texts []string) (all []Spec, err error) {
	for _, text := range texts {
		s, err := ParseSpec(text)
		if err != nil {
			return nil, err
		}
		earlier, isRepeat := specOf(all, s.Name)
		switch {
		case !isRepeat:
			all = append(all, s)
		case earlier != s:
			return nil, fmt.Errorf("%s and %s refer to the same map; use only one of them", earlier, s)
		}
	}
	return all, nil
}

func specOf(all []Spec, name string) (s Spec, ok bool) {
	i := slices.IndexFunc(all, func(s Spec) bool { return s.Name == name })
	if i < 0 {
		return s, false
	}
	return all[i], true
}

func (s Spec) String() string {
	switch {
	case s.Owned:
		return s.Name + ":" + optionOwned
	case s.MaxAge > 0:
		return s.Name + ":" + s.age()
	}
	return s.Name
}

// age formats MaxAge compactly, as 24h instead of 24h0m0s.
func (s Spec) age() string {
	switch {
	case s.MaxAge == 0:
		return ""
	case s.MaxAge%time.Hour == 0:
		return strings.TrimSuffix(s.MaxAge.String(), "0m0s")
	case s.MaxAge%time.Minute == 0:
		return strings.TrimSuffix(s.MaxAge.String(), "0s")
	}
	return s.MaxAge.String()
}
