// Package wan tests calls, liveness and membership on thin and far links, in simulated time.
//
// The figures that it asserts are shares of what the simulated link can carry, so they hold on any machine.
// The same rows are measured on real sockets by the program in bench/lab.
package wan
