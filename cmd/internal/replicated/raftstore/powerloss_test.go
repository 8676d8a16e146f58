package raftstore

import (
	"os"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/powerloss"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestAcknowledgedChangesSurvivePowerLoss(t *testing.T) {
	for name, scenario := range map[string]func(*driver){
		"votes and entries": func(d *driver) {
			d.setTerm(2)
			d.append(2, 10, 600, 0)
			d.truncate(4)
			d.append(3, 10)
		},
		"snapshots": func(d *driver) {
			d.append(1, 10, 10, 10)
			d.snapshot(3, 1)
			d.snapshot(4, 2) // conflicts with the log
			d.restart()
			d.append(2, 10)
		},
		"restart after a failed sync of the log": func(d *driver) {
			d.failOnce(powerloss.Sync, 0)
			d.append(1, 10)
			d.restart()
		},
		"full disk after a failed sync of the log": func(d *driver) {
			d.failOnce(powerloss.Sync, 0)
			d.append(1, 10)
			d.restartOnFullDisk()
			d.append(1, 10)
		},
		"restart after a failed sync of a snapshot's name": func(d *driver) {
			d.failOnce(powerloss.SyncDir, 0)
			d.snapshot(9, 2)
			d.restart()
		},
		"full disk after a failed sync of the log's name": func(d *driver) {
			d.failOnce(powerloss.SyncDir, 1)
			d.snapshot(9, 2)
			d.restartOnFullDisk()
			d.append(2, 10)
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDriver(t, t.TempDir(), false)
			defer d.close()
			d.snapshot(2, 1)
			d.startLosingPower()
			scenario(d)
			d.wantImages(10)
		})
	}
}

func TestCreationSurvivesPowerLoss(t *testing.T) {
	d := newDriver(t, t.TempDir(), true)
	defer d.close()
	d.snapshot(2, 1)
	d.wantImages(10)
}

func TestStoreMatchesModelAcrossDiskErrorsAndRestarts(t *testing.T) {
	checkRandomCalls(t, testwait.Size(30, 1000), false)
}

func TestRandomCallsSurvivePowerLoss(t *testing.T) {
	testwait.LongOnly(t)
	checkRandomCalls(t, 10, true)
}

func checkRandomCalls(t *testing.T, cases int, losesPower bool) {
	parent := t.TempDir()
	property.Check(t, cases, func(t *rapid.T) {
		root, err := os.MkdirTemp(parent, "")
		must(t, err)
		defer os.RemoveAll(root)
		d := newDriver(t, root, losesPower)
		defer d.close()
		d.snapshot(2, 1)
		for range 12 {
			if rapid.Bool().Draw(t, "fails") {
				d.failOnce("", rapid.IntRange(0, 15).Draw(t, "operations before the failure"))
			}
			randomCall(t, d)
			if d.hasFailed() {
				rapid.SampledFrom([]func(){d.restart, d.restartOnFullDisk}).Draw(t, "restart")()
			}
		}
	})
}

func randomCall(t *rapid.T, d *driver) {
	m, term := d.model(), rapid.Uint64Range(1, 2).Draw(t, "term")
	switch call := rapid.SampledFrom([]string{"append", "snapshot", "truncate", "restart", "vote"}).Draw(t, "call"); {
	case call == "vote":
		d.setTerm(term)
	case call == "snapshot":
		d.snapshot(rapid.Uint64Range(m.snapshot.index+1, m.last().index+1).Draw(t, "index"), term)
	case call == "truncate" && m.last().index > m.snapshot.index:
		d.truncate(rapid.Uint64Range(m.snapshot.index+1, m.last().index).Draw(t, "from"))
	case call == "restart":
		d.restart()
	default:
		d.append(term, rapid.SliceOfN(rapid.IntRange(0, 700), 1, 3).Draw(t, "sizes")...)
	}
}
