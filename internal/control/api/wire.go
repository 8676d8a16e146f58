package api

const (
	PathInfo        = "/v1/info"
	PathMembers     = "/v1/members"
	PathGroups      = "/v1/groups"
	PathForget      = "/v1/forget"
	PathJoin        = "/v1/join"
	PathLeave       = "/v1/leave"
	PathDrain       = "/v1/drain"
	PathReload      = "/v1/reload"
	PathTags        = "/v1/tags"
	PathKeys        = "/v1/keys"
	PathCharter     = "/v1/charter"
	PathRevocations = "/v1/revocations"
	PathSend        = "/v1/send"
	PathRequest     = "/v1/request"
	PathPush        = "/v1/push"
	PathPing        = "/v1/ping"
	PathBroadcast   = "/v1/broadcast"
	PathRecipients  = "/v1/recipients"
	PathAudience    = "/v1/audience"
	PathPublish     = "/v1/publish"
	PathEvents      = "/v1/events"
	PathProviders   = "/v1/providers"
	PathLookup      = "/v1/lookup"
	PathOffer       = "/v1/offer"
	PathPipe        = "/v1/pipe"
	PathOutbox      = "/v1/outbox"
	PathExamine     = "/v1/examine"
	PathRoundTrip   = "/v1/rtt"
	PathTrace       = "/v1/trace"
	PathDryRun      = "/v1/dry-run"

	PathSubscriptions = "/v1/subscriptions"
	PathBacklog       = "/v1/backlog"
	PathNearby        = "/v1/nearby"

	// PathSession responds with 101 and UpgradeSession. The client may send frames immediately after the request.
	PathSession = "/v1/session"

	// PathBroadcastTo broadcasts to the group in ParamTo.
	PathBroadcastTo = PathBroadcast + "/group"

	// PathJobs stores a message with JobOptions. PathJobs/ID addresses one job.
	PathJobs = "/v1/jobs"

	PathOutboxCounts = PathOutbox + "/counts"

	// These paths trace a message that has an owner.
	PathTraceOwner  = PathTrace + "/owner"
	PathDryRunOwner = PathDryRun + "/owner"

	// PathDial connects the caller to a node's service. PathAccept hands over the connections that arrive at the gossip
	// port but are meant for a port on which the caller listens.
	//
	// Both respond with 101 and one of the Upgrade protocols below, or with 200 if the caller should proceed without
	// the agent. After 101, the agent waits for one byte from the caller, so that the caller's HTTP reader cannot
	// consume what follows. After passing a dialed connection's descriptor, the agent sends one more byte if that
	// connection's route is lost.
	PathDial   = "/v1/dial"
	PathAccept = "/v1/accept"
)

// The protocols that PathDial and PathAccept upgrade to.
const (
	UpgradeDescriptors = "parley-descriptors" // see socket.Pass
	UpgradeBytes       = "parley-bytes"       // the agent copies the bytes of one connection
)

// UpgradeSession is the protocol that PathSession upgrades to; see package frame.
const UpgradeSession = "parley"

const (
	ParamNode     = "node"
	ParamTopic    = "topic"
	ParamTimeout  = "timeout"
	ParamTo       = "to"
	ParamHeader   = "header"
	ParamService  = "service"
	ParamEndpoint = "endpoint"
	ParamShared   = "shared"
	ParamPort     = "port"
	ParamSession  = "session"
	ParamSeq      = "seq"
	ParamWatch    = "watch"
	ParamDead     = "dead"
	ParamGroup    = "group"
)

const (
	HeaderNode   = "Parley-Node"   // the peer of a stream, or the chosen member of a group
	HeaderRemote = "Parley-Remote" // the address at the other end of a dialed connection
	HeaderFault  = "Parley-Fault"  // in the trailer: a Fault, as JSON in quotes
)

const TypeRaw = "application/octet-stream"

// MaxJSON is the largest JSON body of a request or a Fault, in bytes.
const MaxJSON = 64 << 10

type StreamEnd struct {
	Fault *Fault `json:"fault,omitempty"`
}
