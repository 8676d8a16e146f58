package sockerr

import "syscall"

var winsock = map[syscall.Errno][]syscall.Errno{
	syscall.EACCES:        {10013},       // WSAEACCES
	syscall.EMFILE:        {10024},       // WSAEMFILE
	syscall.EADDRINUSE:    {10048},       // WSAEADDRINUSE
	syscall.EADDRNOTAVAIL: {10049},       // WSAEADDRNOTAVAIL
	syscall.ENETUNREACH:   {10051, 1231}, // WSAENETUNREACH, ERROR_NETWORK_UNREACHABLE
	syscall.EPIPE:         {10053},       // WSAECONNABORTED
	syscall.ECONNRESET:    {10054, 64},   // WSAECONNRESET, ERROR_NETNAME_DELETED
	syscall.ECONNREFUSED:  {10061, 1225}, // WSAECONNREFUSED, ERROR_CONNECTION_REFUSED
}

// forms returns the error numbers that represent errno on this system. They include errno itself, which the simulated
// network returns.
func forms(errno syscall.Errno) []syscall.Errno {
	return append([]syscall.Errno{errno}, winsock[errno]...)
}
