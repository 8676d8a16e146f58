package failing

import "slices"

// fewJobs is the largest number of jobs whose failures are blamed on the jobs rather than on their handler.
const fewJobs = 2

// Jobs detects whether consecutive failures are only the retries of a few stored group jobs. Such a job is retried
// for an hour and blocks no other job, so its failures alone do not mean that the handler is broken. The zero value
// has no failures.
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

func (j *Jobs) Few() bool { return len(j.ids) > 0 && !j.many }
