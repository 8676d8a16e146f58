// Package wan tests calls, failure detection and membership on low-bandwidth and high-latency links, in simulated
// time.
//
// It asserts fractions of the simulated link's capacity, so the results hold on any machine. The program in bench/lab
// measures the same cases on real sockets.
package wan
