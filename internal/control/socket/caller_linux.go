package socket

import "syscall"

const knowsCallers = true

// callerID returns the user ID of the peer of a Unix socket.
func callerID(fd uintptr) (int, error) {
	cred, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	if err != nil {
		return 0, err
	}
	return int(cred.Uid), nil
}
