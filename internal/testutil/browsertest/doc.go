// Package browsertest drives a headless Chromium in tests, on Linux.
package browsertest
