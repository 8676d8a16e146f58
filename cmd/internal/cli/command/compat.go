package command

import "strings"

// completionFlag is the last argument of a request from a completion script that an earlier release installed.
const completionFlag = "--generate-bash-completion"

// oldCompletionRequest is completionRequest for those scripts.
func oldCompletionRequest(args []string) (before []string, current string, ok bool) {
	// The earlier scripts pass the word under the cursor only if it is a flag.
	before = args[1 : len(args)-1]
	if last := len(before) - 1; last >= 0 && strings.HasPrefix(before[last], "-") {
		before, current = before[:last], before[last]
	}
	return before, current, args[len(args)-1] == completionFlag
}
