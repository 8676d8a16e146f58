package underlay

import (
	"iter"
	"time"
)

// ConnStates yields, for each open connection of an *sp.Socket, the value of its Inbound.Session and when it last
// brought bytes. Package sp sets it.
var ConnStates func(socket any) iter.Seq2[any, time.Time]
