package status

// Disk describes the volume that holds a node's data directory, in bytes. It is zero if the node has no data
// directory or the operating system does not report the sizes.
type Disk struct {
	Free uint64 `json:"free"` // available to unprivileged users
	Size uint64 `json:"size"`
}

// NearlyFull reports whether the free space is below both 10% and 1 GiB.
func (d Disk) NearlyFull() bool { return d.Free < min(d.Size/10, 1<<30) }

// Disk returns the size and free space of the volume that holds the node's data directory.
func (r *Reporter) Disk() Disk {
	if r.parts.DataDir == "" {
		return Disk{}
	}
	return diskOf(r.parts.DataDir)
}
