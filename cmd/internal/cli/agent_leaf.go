package cli

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

// bareLeaf turns a --leaf without a value into --leaf=on.
func bareLeaf(args []string, _ map[string]bool) []string {
	args = slices.Clone(args)
	for i, arg := range args {
		if arg == "--" {
			break
		}
		if arg != "--leaf" && arg != "-leaf" {
			continue
		}
		if i+1 < len(args) {
			if _, err := leafMode(args[i+1]); err == nil {
				continue
			}
		}
		args[i] = "--leaf=on"
	}
	return args
}

func leafMode(flag string) (cluster.LeafMode, error) {
	switch on, ok := command.ParseSwitch(flag); {
	case on:
		return cluster.LeafAlways, nil
	case ok:
		return cluster.LeafNever, nil
	case flag != "auto":
		return 0, usage("--leaf is %s; use auto, on or off", quote(flag))
	}
	return cluster.LeafAuto, nil
}

func (o *agentOptions) readLeaves(cfg *cluster.Config) (err error) {
	cfg.Leaf, err = leafMode(o.leaf)
	switch {
	case err != nil:
		return err
	case cfg.Leaf == cluster.LeafAlways && cfg.Security == nil && !o.canCreateIdentity():
		return usage(`--leaf requires an --identity, or an invitation from "parley ca invite NAME" as --join`)
	case cfg.Leaf == cluster.LeafNever && o.Proxy != "":
		return usage("--proxy makes this node a leaf, but --leaf is off; omit one of them")
	case o.savePower && cfg.Leaf == cluster.LeafNever:
		return usage("--save-power applies only to a leaf, but --leaf is off; omit one of them")
	case o.savePower && cfg.Security == nil && !o.canCreateIdentity():
		return usage(`--save-power applies only to a leaf, which requires an --identity, or an invitation from "parley ca invite NAME" as --join`)
	case o.maxLeaves < 0:
		return usage("--max-leaves is %d; use a positive number, or 0 to accept no leaves", o.maxLeaves)
	case o.maxLeaves == 0:
		cfg.MaxLeaves = -1
	default:
		cfg.MaxLeaves = o.maxLeaves
	}
	rate, ok := parseSize(cmp.Or(o.leafRate, "0"))
	if !ok {
		return usage("--leaf-rate is %s; use bytes per second, such as 500000, 500kB or 2MiB, or 0 for no limit", quote(o.leafRate))
	}
	cfg.LeafRate = rate
	cfg.SavePower = o.savePower
	cfg.NoLeafDirect = o.NoLeafDirect()
	return nil
}

var sizeUnits = map[string]float64{"": 1, "B": 1, "kB": 1e3, "KB": 1e3, "MB": 1e6, "GB": 1e9, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}

func parseSize(text string) (bytes int, ok bool) {
	digits := strings.TrimRightFunc(text, unicode.IsLetter)
	number, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
	unit, known := sizeUnits[text[len(digits):]]
	size := math.Ceil(number * unit)
	if err != nil || !known || number < 0 || !(size < math.MaxInt) {
		return 0, false
	}
	return int(size), true
}
