package scan

import "strconv"

// OwnPort parses an endpoint of the form ":PORT". It rejects leading zeros, so that each port has only one spelling.
func OwnPort(s string) (uint16, bool) {
	if len(s) < 2 || s[0] != ':' || s[1] < '1' || s[1] > '9' {
		return 0, false
	}
	port, err := strconv.ParseUint(s[1:], 10, 16)
	return uint16(port), err == nil
}
