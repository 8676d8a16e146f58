// Package sim tests the recovery of a secured cluster in simulated time. It runs real nodes and "parley ca" commands
// through seeded sequences of restores, wiped disks and missed updates. It is separate from test/sim, which cannot
// import the program's internal packages.
package sim
