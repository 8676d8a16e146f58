package api

// Paths at the control socket.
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
	PathSubscribe   = "/v1/subscribe"
	PathEvents      = "/v1/events"
	PathListen      = "/v1/listen"
	PathWatch       = "/v1/watch"
	PathEnter       = "/v1/enter"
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

	// PathSession answers 101 with UpgradeSession. Frames may follow the request at once.
	PathSession = "/v1/session"

	// PathBroadcastTo is a path of its own, because an older agent would ignore ParamTo and send to all nodes.
	PathBroadcastTo = PathBroadcast + "/group"

	// PathJobs stores a message with JobOptions, which an older agent would ignore at PathOutbox.
	// With an ID behind it, it is the path of that job.
	PathJobs = "/v1/jobs"

	PathOutboxCounts = PathOutbox + "/counts"

	// A trace with an owner has paths of its own, because an older agent would ignore the owner.
	PathTraceOwner  = PathTrace + "/owner"
	PathDryRunOwner = PathDryRun + "/owner"

	// PathDial connects the caller to a service of a node, and PathAccept passes it the connections that come
	// to the gossip port for its own port. Both answer 101 with the protocol that follows, or 200 if the caller
	// is to do without the agent. After 101 the agent waits for one byte, so that no reader of HTTP takes what follows.
	// A byte behind the descriptor of a dialed connection says that its way is lost.
	PathDial   = "/v1/dial"
	PathAccept = "/v1/accept"
)

// The protocols after PathDial and PathAccept.
const (
	UpgradeDescriptors = "parley-descriptors" // see socket.Pass
	UpgradeBytes       = "parley-bytes"       // those of one connection, which the agent copies
)

// UpgradeSession is the protocol after PathSession; see package frame.
const UpgradeSession = "parley"

// Names of query parameters.
const (
	ParamNode     = "node"
	ParamTopic    = "topic"
	ParamTimeout  = "timeout"
	ParamTo       = "to"
	ParamHeader   = "header"
	ParamAnswer   = "answer"
	ParamSlots    = "slots"
	ParamLimit    = "limit"
	ParamError    = "error"
	ParamService  = "service"
	ParamEndpoint = "endpoint"
	ParamShared   = "shared"
	ParamPort     = "port"
	ParamSession  = "session"
	ParamSeq      = "seq"
	ParamWatch    = "watch"
	ParamDead     = "dead"
	ParamGroup    = "group"
	ParamPaused   = "paused"
)

// Names of HTTP headers.
const (
	HeaderNode    = "Parley-Node"     // the peer of a stream, or the chosen member of a group
	HeaderRemote  = "Parley-Remote"   // the address at the other end of a dialed connection
	HeaderOutput  = "Parley-Output"   // in a request: the caller can read a FaultWithOutput
	HeaderShortID = "Parley-Short-Id" // in a request: the caller accepts a job ID such as depot/1, which is not unique
	HeaderFault   = "Parley-Fault"    // in the trailer: a Fault, as JSON in quotes
)

// TypeRaw is the content type of a message's body.
const TypeRaw = "application/octet-stream"

// MaxJSON is the largest JSON body of a request or a Fault, in bytes.
const MaxJSON = 64 << 10

// StreamEnd is the last line of a stream that failed.
type StreamEnd struct {
	Fault *Fault `json:"fault,omitempty"`
}
