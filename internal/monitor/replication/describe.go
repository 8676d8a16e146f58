package replication

import "fmt"

func (s *Status) Server(name string) Server {
	for _, server := range s.Servers {
		if server.Name == name {
			return server
		}
	}
	return Server{}
}

// Votes reports whether the server is running and counts toward a majority.
func (s Server) Votes() bool { return s.State == Current || s.State == Lagging }

// Describe returns the state as a phrase that can follow "is". An unknown state is returned as is, without escaping.
func (s Server) Describe() string {
	switch {
	case s.State == Joining:
		return "joining and has no vote yet"
	case s.State == Lagging && s.Lag > 1:
		return fmt.Sprintf("lagging by %d log entries", s.Lag)
	}
	return string(s.State)
}
