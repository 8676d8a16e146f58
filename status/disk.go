package status

// Disk is the volume of a node's data directory, in bytes. It is zero without one, and where the system does not tell.
type Disk struct {
	Free uint64 `json:"free"` // for a user who is not root
	Size uint64 `json:"size"`
}

// NearlyFull reports whether less than a tenth is free, and less than 1 GiB.
func (d Disk) NearlyFull() bool { return d.Free < min(d.Size/10, 1<<30) }

// Disk returns the volume of the node's data directory.
func (r *Reporter) Disk() Disk {
	if r.parts.DataDir == "" {
		return Disk{}
	}
	return diskOf(r.parts.DataDir)
}
