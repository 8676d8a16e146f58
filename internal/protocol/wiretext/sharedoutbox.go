package wiretext

// Parts of the replies with which a worker rejects the server of a shared outbox, rather than the job itself.
const (
	ServerNotListed = "this worker does not accept jobs from a shared outbox at "
	ServerForbidden = " hosts the shared outbox, so the policy must also allow it to send this job"
)
