// Package sim tests the recovery of a secured cluster in simulated time. Real nodes and the real code of the
// "parley ca" commands run through seeded sequences of restores, wiped disks and changes that some of them miss.
// It is here and not in test/sim, which cannot import the program's internal packages.
package sim
