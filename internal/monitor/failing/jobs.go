package failing

import "slices"

// fewJobs is the most jobs whose failures are taken for their own fault, not for their handler's.
const fewJobs = 2

// Jobs tells whether failures in a row are only the retries of a few stored jobs of groups. Such a job
// is retried for an hour and holds up no other, so its failures alone say little about the handler.
// The zero value has no failures.
type Jobs struct {
	ids  []string
	many bool
}

// Add records a failure. id identifies a stored job of a group, and is empty for any other message.
func (j *Jobs) Add(id string) {
	switch {
	case j.many || slices.Contains(j.ids, id):
	case id == "" || len(j.ids) == fewJobs:
		j.many = true
	default:
		j.ids = append(j.ids, id)
	}
}

// Few reports whether there were failures, and all were of a few jobs.
func (j *Jobs) Few() bool { return len(j.ids) > 0 && !j.many }
