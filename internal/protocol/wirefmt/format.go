package wirefmt

import (
	"encoding/binary"

	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Version is the version of the wire formats specified below, with these exceptions. An envelope has version 2
// with [Extras], 3 with a [Job] and 4 with [codec.Headers]. A reply with [Reply].Room and a streamed [OutboxBatch] have
// version 2. A release rejects versions that it does not support, so the sender is notified.
//
// # Compatibility
//
// The formats have no optional parts. A byte that a version does not define must be zero, and a value that it does
// not define is rejected. Any change to a format therefore requires the next version number, and a reader rejects
// unknown versions with a [*VersionError].
//
// A new field in [Metadata] needs no new version, because it is encoded as a tag.
// Version numbers stay below 32, so that unrelated text that happens to begin with P or R is not mistaken for a
// Parley message.
//
// # Envelope
//
// Integers are unsigned and big endian.
//
//	offset  size  field
//	     0     1  magic, 'P' (0x50)
//	     1     1  version, 1
//	     2     1  kind: 1 push, 2 send, 3 request, 4 ping, 5 gossip, 6 broadcast
//	     3     1  flags, 0
//	     4    16  id: the sender's instance (8), its sequence number (8)
//	    20     8  intended instance of the receiver; 0: any
//	    28     4  time left for the receiver, milliseconds; 0: no deadline
//	    32     1  F, length of from, 1 to 63
//	    33     1  T, length of to, 0 to 63; 0 for gossip and broadcast only
//	    34     1  C, length of topic, 0 to 255
//	    35     1  reserved, 0
//	    36     4  B, length of body, at most 16,777,216
//	    40     F  from: the sender's node name
//	     …     T  to: the receiver's node name
//	     …     C  topic
//	     …     B  body; the message ends with it
//
// Version 2 is for envelopes of kind 2 and 3 with extras only. It differs as follows:
//
//	 1     1  version, 2
//	 3     1  flags: 1 sent before, 2 answer when queued (kind 2 only), combined with OR
//	35     1  K, length of key, 0 to 64
//	40     4  time since it was first sent, milliseconds; 0 without flag 1
//	44     4  time within which the handler may start, milliseconds; 0: no limit
//	48     F  from; to and topic follow as above
//	 …     K  idempotency key
//	 …     B  body
//
// If an idempotency key belongs to another message, the receiver rejects the envelope with the status "malformed"
// and a text that begins with "its idempotency key belongs to another message: ".
//
// Version 3, and version 2 of the reply, are for messages to groups: see [Job].
//
// # Stamps
//
// Between two nodes, 8 bytes precede the ID of each SP request, in the place of two bridges: 0x7a5c, and a time in units
// of 10 µs, whose last 31 bits follow a zero bit. It is a lower bound for the age of the connection at the receiver when
// the request was queued, and the time to live counts from then. The receiver replaces it with the exact age in its
// reply. A receiver may also treat the stamp as ordinary SP, and repeat it.
//
// # Hello
//
// A connection through a relay begins with a ping on the topic "$hello", whose body is the relay's name. The body of
// the reply is the byte 9. On a connection for pushes, the hello has no reply.
//
// # Cancellation
//
// The body of a send to the topic "$cancel" contains the sequence numbers of abandoned calls, 8 bytes each.
//
// # Connection to a listener
//
// The dialer connects to the gossip port and requests port 1. In a secured cluster, a TLS handshake with the ALPN
// protocol "parley/connection" follows. Next come a request and its answer, each prefixed with a 2-byte length. If
// the status is 0, application data follows.
//
//	offset  size  request
//	     0     1  version, 1
//	     1     1  flags: 1 spliced
//	     2     8  instance of the dialer
//	    10    16  token
//	    26     …  the dialer's name, the listener's name and the group (may be empty), each with a 1-byte length prefix
//
//	offset  size  answer
//	     0     1  version, 1
//	     1     1  status, 0 to 6, in the order of the DialStatus constants
//	     2    16  token
//	    18     …  text, to the end
//
// An instance always issues the same token to the same authenticated name, and different tokens to different
// names. In an unsecured cluster, tokens are 0.
//
// # Bulk connections
//
// A sender may open additional connections for calls. The sequence numbers of calls on those connections have bit 63
// set, and bits 60 to 62 select one of eight sequence spaces. The receiver keeps a separate window of sequence numbers
// for each space.
//
// # Headers
//
// An envelope with [codec.Headers] has version 4. It is a prefix to an envelope of a lower version:
//
//	offset  size  field
//	     0     1  magic, 'P' (0x50)
//	     1     1  version, 4
//	     2     2  H, length of the entries, not 0; the header block begins here
//	     4     H  1 to 16 entries, strictly ascending by name
//	   4+H     …  the envelope
//
// Each entry has the following format. The names and values of all entries total at most 8,192 bytes. A node at
// commit 7218594 accepts only 1,024.
//
//	  0     1  N, length of name, 1 to 63
//	  1     2  V, length of value
//	  3     N  name: a-z, 0-9, '-', '_', '.'
//	3+N     V  value: UTF-8 without control characters
//
// # Short frames
//
// Short frames avoid repeating the addressing of pushes. A definition frame delivers one push and assigns an index to
// its sender, receiver and topic:
//
//	offset  size  field
//	     0     1  magic, 'D' (0x44)
//	     1     1  version, 1
//	     2     1  index
//	     3     8  base, the same in all definitions of a connection
//	    11     …  envelope of kind 1, without headers
//
// A short frame is a push that refers to its addressing by that index. The n-th short frame of a connection has the
// sequence number base+n.
//
//	0     1  magic, 'S' (0x53)
//	1     1  index
//	2     …  body, to the end
//
// # Series of pushes
//
// The pushes from one instance to another are numbered from 0, by their position on their connections. Each
// connection starts a new series unless this frame precedes its first push.
//
//	offset  size  field
//	     0     1  magic, 'N' (0x4e)
//	     1     1  version, 1
//	     2     8  id of the series: below the sequence numbers of its pushes, and above those of earlier ones
//	    10     8  number of the connection's first push, at most 2^60
//	    18     8  number of leading pushes that are retransmissions, at most 2^60
//
// The receiver drops duplicates that it has already received, and counts the numbers that never arrived. The body
// of a ping with the topic "$pushed" is the ID of a series. The reply contains the 8-byte number below which no
// push needs to be resent. A reply without a body means that the receiver does not know.
//
// # Reply
//
//	offset  size  field
//	     0     1  magic, 'R' (0x52)
//	     1     1  version, 1
//	     2     1  status, 0 to 12, in the order of the Status constants
//	     3     1  flags, 0
//	     4    16  id of the message that is answered
//	    20     2  T, length of text, at most 4,096
//	    22     2  reserved, 0
//	    24     4  B, length of body, at most 16,777,216
//	    28     T  text: UTF-8; of the control characters only tab and line feed
//	     …     B  body; the message ends with it
//
// The text of a handler's error, here and in a stream's reset, may end with the code of a
// unicast.Failure: " [failure code=C text=T detail=D]". C is query-escaped. T and D are unpadded
// base64url and optional; without T, the text before the trailer is "code: text".
//
// # Metadata
//
// One msgpack array of seven elements, 512 bytes at most:
//
//	0  version, 1
//	1  flags: 1 leaving, 2 observer, 4 leaf, combined with OR
//	2  name, a string
//	3  instance, an integer from 1 to 2^64-1
//	4  epoch, an integer from 0 to 2^64-1
//	5  tags, a map from string to string
//	6  services, a map from string to an integer (a port on the member's own
//	   host, 1 to 65535) or a string ("tcp://IP:PORT" or "tls+tcp://IP:PORT")
//
// A writer sorts the keys and uses the shortest form of every integer and length, so equal values produce equal
// bytes. A reader accepts any key order and any form of an integer or length, but rejects duplicate keys and data
// after the array.
//
// An epoch from 2^32 to 2^63-1 is written as an int 64, which distinguishes the node from one at commit 7218594. That
// commit writes a uint 64, and rejects any new element or flag.
//
// A node with more services than its metadata should hold keeps the additional services locally, and sets the
// reserved tag "parley/services". The value is the revision of the additional services, as 16 lowercase
// hexadecimal digits, not all zero. The revision increases with each change and is specific to the instance. A
// reader removes this tag from the tags and queries the node for the services (see below).
//
// Alongside the revision, the tag "parley/filter" may hold a Bloom filter of the names of the additional services.
// Its value is "1." followed by the filter's N bytes in unpadded base64url, where N is at least 1. Each name sets
// four bits, whose indexes are the first four 32-bit words of the name's SHA-256, each modulo 8N. Bit i has the
// value 2^(i mod 8) in byte i/8. Without a filter, the additional services may have any names. A value in any
// other form is an ordinary tag.
//
// The tag "parley/home" with the value "leaves" marks a home. The tag "parley/at" contains the IP address of a
// node that has moved, in RFC 5952 form; the node's gossip keeps using its first address as an identifier. The tag
// "parley/states" contains a filter, as above, of the names of the node's shared states. The tag "parley/also"
// contains one or two additional IP addresses of the node, separated by a comma. With any other value, these are
// ordinary tags. The tag "parley/cookie" holds a secret of a node that admits only its own user. Gossip packets to
// that node start with the secret.
//
// # Record
//
// In a cluster with certificates, nodes gossip their metadata in a signed record of
// 512 bytes at most:
//
//	offset  size  field
//	     0     1  0xc1, which msgpack never uses
//	     1     1  version, 1
//	     2     1  A, length of address, 4 or 16
//	     3     A  IP address of the node's gossip
//	   3+A     2  port, not 0
//	   5+A     8  stamp: increases with each record of an instance
//	  13+A     2  M, length of metadata
//	  15+A     M  metadata, as above
//	     …     …  seal over all preceding bytes, see package identity; the record ends with it
//
// # Service query
//
//	offset  size  field
//	     0     1  version, 1
//	     1     1  flags: 1 answer over a stream
//	     2     2  reserved, 0
//	     4     8  token, not 0: random, echoed in the answer
//	    12     8  instance of the queried node
//	    20     8  revision of that instance that the requester already has; 0: none
//	    28     8  instance of the requesting node
//	    36     1  N, length of name, 1 to 63
//	    37     N  name of the requesting node
//
// # Service answer
//
//	offset  size  field
//	     0     1  version, 1
//	     1     1  flags, 0
//	     2     2  reserved, 0
//	     4     8  token of the query
//	    12     8  instance of the responding node
//	    20     8  base: the revision that the entries change; 0: they are the whole set
//	    28     8  revision after the answer is applied, not 0 and not below base
//	    36     4  number of services after the answer is applied, at most 4,096
//	    40     4  number of entries, at most 4,096
//	    44     …  the entries, at most 262,144 bytes; the answer ends with them
//
// An entry, strictly ascending by the bytes of the service's name:
//
//	  0     1  S, length of service, 1 to 63
//	  1     S  service
//	1+S     2  port on the member's own host, 1 to 65535; 0: a URL follows
//	3+S     1  only after port 0: U, length of URL, at most 128; 0: withdrawn,
//	           which is not allowed in a whole set
//	4+S     U  URL or HOST:PORT, never a port alone; see ValidEndpoint
//
// Queries and answers are sent as messages between gossip ports, so the cluster's name and gossip key apply to
// them. The answer is sent to the address from which the requester's metadata came, never to the source address of
// the query.
//
// # Stream frame
//
// The body of a request to the topic "$stream", from either side of a stream.
//
//	offset  size  field
//	     0     1  version, 1
//	     1     1  flags: 1 from the side that opened the stream, 2 open, 4 the
//	              direction ends with this data, 8 stopped reading the other one,
//	              16 fetch
//	     2     1  reset: 0, or why the stream was reset, 1 to 5, in the order of the
//	              StreamReset constants
//	     3     1  window, 0 to 30
//	     4    16  id: the instance that opened the stream (8), a random number (8)
//	    20     8  intended instance of the receiver, not 0
//	    28     8  offset of the data in its direction
//	    36     4  CRC-32C (Castagnoli) of the direction from its beginning to the end
//	              of the data
//	    40     8  consumed: offset in the other direction up to which all was read
//	    48     8  limit: offset in the other direction up to which data may be sent
//	    56     8  bytes of bodies that were read
//	    64     8  messages that were read
//	    72     2  T, length of text, at most 4,096; 0 except for open and reset
//	    74     2  reserved, 0
//	    76     T  text: the topic, or the reason
//	     …     …  data, to the end; none with open and reset
//
// The data of one direction, reassembled by offset, is a sequence of messages. Each message is encoded as its
// length (unsigned LEB128, in the shortest form) followed by its body. Frame boundaries can fall anywhere. A
// retransmitted frame has the same offset and the same data.
//
// A frame with data and a window of W asks the receiver for a window of 2^W bytes, and the limit in the receiver's
// acks shows how much it grants. A frame with no data and a nonzero window gives up the credit beyond its offset,
// and the receiver returns to its initial window. At most 128 frames may be unacknowledged.
//
// If the peer cannot dial the node that opened a stream, the opener polls for the peer's frames. It sets "fetch"
// together with "open", and then sends one fetch at a time. A fetch is a frame with the flags 1 and 16, whose offset is
// the number of the fetch. Its data acknowledges the previously fetched frame, if any. The reply is the next frame, or
// is empty after at most one second. The status "no handler" stops the polling. Every opener polls until the peer has
// its own connection to the opener and stops it.
//
// # Stream ack
//
// The reply to a stream frame.
//
//	offset  size  field
//	     0     1  version, 1
//	     1     1  flags: 8 stopped reading
//	     2     1  state, 0 to 3, in the order of the StreamState constants
//	     3     1  reset, as in the frame; not 0 with state 3 only
//	     4    32  consumed, limit, bytes, messages, as in the frame
//	    36     2  T, length of text, at most 4,096; 0 except for state 3
//	    38     2  reserved, 0
//	    40     T  text: the reason; the ack ends with it
//
// # Outbox batch
//
// The body of a request to the reserved topic "$outbox".
//
//	offset  size  field
//	     0     1  version, 1; 2 if it is streamed
//	     1     1  flags, 0
//	     2     2  the largest reply that the sender accepts, KiB; 0: it reads no outputs
//	     4    16  stream, not 0: random
//	    20     8  acked: the sender knows the outcome of all items up to this one
//	    28     8  number of the first item: acked + 1; in version 2 at least that
//	    36     4  number of items, at most 1,024
//	    40     …  the items, numbered one by one; the batch ends with them
//
// An item is either a message (left) or a run of skipped messages (right):
//
//	 0     1  1                            0     1  2
//	 1     4  remaining time to live,      1     1  reason, 1 to 5, in the order of
//	          milliseconds; 0: no limit             the SkipReason constants
//	 5     8  when it was stored,          2     8  how many, not 0
//	          milliseconds since 1970
//	13     1  C, length of topic
//	14     1  K, length of key, at most 64
//	15     4  B, length of body
//	19     C  topic
//	 …     K  key, with the syntax of a topic
//	 …     B  body
//
// A message with headers is preceded by the byte 3 and a non-empty header block. The following may come between the
// headers and the message:
//
//	0     1  4
//	1     4  attempt, not 0
//	5     4  the largest output that the sender wants, bytes; 0: none
//
// The message may be directly preceded by the byte 5 and the number from the job's ID (8 bytes, not 0).
//
// # Outbox job
//
// The body of a request to "$outbox.job" or, without the message, to "$outbox.result".
//
//	offset  size  field
//	     0     1  version, 1
//	     1     1  low six bits: A, number of acknowledgements, at most 32
//	              0x80: run the job in isolation; 0x40: do so without a time limit
//	     2    16  id of the message
//	    18     8  its number in the outbox
//	    26     8  attempt
//	    34     8  instance of the member
//	    42  16×A  ids of acknowledged messages
//	     …     …  the message, as in a batch; the job ends with it
//
// The reply to both:
//
//	0     1  version, 1; 2 if an output comes before the text
//	1     1  state, 0 to 4, in the order of the AttemptState constants
//	2     4  the largest job that the member accepts, bytes; 0: not stated
//	6     …  text, as in a reply
//
// # Outbox run
//
// The body of a request to "$outbox.run", and of its reply.
//
//	offset  size  field
//	     0     1  version, 1
//	     1     1  flags: 1 cancel the handler, 2 the handler waits for a slot
//	     2    16  stream, or id of a message for a group
//	    18     8  number of the message; 0: any, or none
//	    26     4  time that the handler has run, milliseconds
//
// # Outbox reply
//
//	offset  size  field
//	     0     1  version, 1; 2 if outputs follow the text
//	     1     1  verdict, 0 to 5, in the order of the OutboxVerdict constants
//	     2     2  T, length of text, at most 4,096
//	     4    16  inbox: the random number of its file; zero: it remembers nothing of this stream
//	    20     8  last: number of the last item handled or skipped
//	    28     4  check of that item, see OutboxCheck; 0: it was skipped, or there is none
//	    32     4  number of ranges, at most 1,024
//	    36     4  most: the largest batch that the receiver accepts, bytes; 0: not stated
//	    40     …  ranges of items that were skipped, first (8) and last (8) of each;
//	              ascending, without overlap
//	     …     T  text, as in a reply
//	     …     …  in version 2: outputs, ascending, to the end
//
// An output is the result of a handler:
//
//	 0     8  number of its message; 0 for a job
//	 8     1  flags: 1 there is none, and the body is a text that explains why
//	 9     4  B, length of body
//	13     B  body
//
// The text of an outbox reply, and of the reply to a job, may begin with an [OutboxNote] ("[never] ", "[stopped] "
// or "[unheard] "), or with a delay in Go's duration format, such as "[for 1m30s] ". Any other text that begins
// this way is escaped with a leading space.
const Version = 1

// Sizes of the formats, in bytes.
const (
	MaxBody     = 16 << 20 // the maximum body size of the formats, regardless of configuration
	MaxText     = 4 << 10  // a reply's text
	MaxMetadata = 512      // a member's metadata, which is memberlist's cap

	// Limits on the services that a node can offer outside its metadata.
	MaxServices   = 4096      // services
	MaxServiceSet = 256 << 10 // bytes, see ServiceSize

	// EnvelopeOverhead and ReplyOverhead are the maximum number of bytes that an envelope and a reply add to
	// their body. A transport that carries bodies of n bytes must accept messages of n bytes plus the
	// overhead.
	EnvelopeOverhead = 48 + 2*valid.MaxName + valid.MaxTopic + valid.MaxKey
	ReplyOverhead    = 28 + MaxText
)

const (
	envelopeMagic  = 'P'
	replyMagic     = 'R'
	versionEnd     = 0x20 // versions stay below this; see Version
	envelopeHeader = 40
	replyHeader    = 28
)

func append64(dst []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		dst = binary.BigEndian.AppendUint64(dst, n)
	}
	return dst
}

func flagIf(set bool, flag byte) byte {
	if set {
		return flag
	}
	return 0
}
