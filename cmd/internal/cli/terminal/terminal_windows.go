package terminal

import "golang.org/x/sys/windows"

// enableEscapes makes a console interpret escape codes, and reports whether it does. Consoles
// before Windows 10 cannot.
func enableEscapes(fd int) bool {
	var mode uint32
	console := windows.Handle(fd)
	return windows.GetConsoleMode(console, &mode) == nil &&
		windows.SetConsoleMode(console, mode|windows.ENABLE_PROCESSED_OUTPUT|windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING) == nil
}
