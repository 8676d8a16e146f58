package main

// With -cpuprofile, this file is also compiled into the agent, so it may import only the standard library.

import (
	"log"
	"os"
	"os/signal"
	"runtime/pprof"
	"syscall"
)

const (
	// profileVariable names the file to which a process writes its CPU profile.
	profileVariable = "BENCH_SIGNALED_CPU_PROFILE"

	// profileSignal starts the profile, and then stops it. It is a real-time signal, which the agent does not use.
	profileSignal = syscall.Signal(40)

	// partialSuffix ends the name of a profile that is still being recorded.
	partialSuffix = ".partial"
)

func init() {
	path := os.Getenv(profileVariable)
	if path == "" {
		return
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, profileSignal)
	go func() {
		if err := profileBetween(signals, path); err != nil {
			log.Fatalf("CPU profile: %v", err)
		}
	}()
}

func profileBetween(signals <-chan os.Signal, path string) error {
	<-signals
	file, err := os.Create(path + partialSuffix)
	if err != nil {
		return err
	}
	if err := pprof.StartCPUProfile(file); err != nil {
		return err
	}
	<-signals
	pprof.StopCPUProfile()
	if err := file.Close(); err != nil {
		return err
	}
	return os.Rename(file.Name(), path)
}
