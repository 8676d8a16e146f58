package command

import (
	"context"
	"maps"
	"slices"
)

func CompletionCommand() *Command {
	return &Command{
		Name: "completion", Category: "Program", Args: "bash|zsh|fish|powershell", MinArgs: 1, MaxArgs: 1,
		Summary: "print a shell's completion script",
		Description: `The script completes commands, flags, agents, contexts, nodes, groups, offered names, gossip keys
and outbox messages. Load it in your shell's startup file:

   bash        eval "$(parley completion bash)"
   zsh         source <(parley completion zsh)
   fish        parley completion fish | source
   PowerShell  parley completion powershell | Out-String | Invoke-Expression`,
		Examples: `
$ parley completion bash > parley.bash  # for /etc/bash_completion.d
$ parley completion fish > parley.fish  # for ~/.config/fish/completions`,
		Options: New[completionOptions],
	}
}

type completionOptions struct{}

func (*completionOptions) Flags(f *Flags) {
	f.CompleteArgs(func(_ context.Context, c *Invocation) []string {
		if len(c.Args) > 0 {
			return nil
		}
		return slices.Collect(maps.Keys(completionScripts))
	})
}

func (*completionOptions) Run(_ context.Context, c *Invocation) error {
	script, ok := completionScripts[c.Arg(0)]
	if !ok {
		return Usage("unsupported shell %q; use bash, zsh, fish or powershell", c.Arg(0))
	}
	return c.Print(script)
}

// completionScripts ask the program for candidates (complete.go), and fall back
// to file names when it has none.
var completionScripts = map[string]string{
	"bash": `# parley completion for bash
_parley_complete() {
  local line="${COMP_LINE:0:COMP_POINT}" words candidate
  local cur="${line##*[[:space:]]}"
  local kept="${cur%"${cur##*[=:]}"}" # bash replaces only what follows = or :
  read -ra words <<< "${line%"$cur"}"
  words=("${words[@]/#\~\//$HOME/}")
  COMPREPLY=()
  while IFS= read -r candidate; do
    COMPREPLY+=("${candidate#"$kept"}")
  done < <("${words[0]}" "__complete=$cur" "${words[@]:1}" 2>/dev/null)
}
complete -o bashdefault -o default -F _parley_complete parley
`,
	"zsh": `#compdef parley
_parley() {
  local -a candidates
  candidates=(${(f)"$("${words[1]}" "__complete=$PREFIX" "${(@Q)words[2,CURRENT-1]}" 2>/dev/null)"})
  compadd -a candidates || _files
}
compdef _parley parley
`,
	"fish": `# parley completion for fish
function __parley_candidates
  set -l words (commandline -opc)
  set -l cur (commandline -ct)
  set -g __parley_found ($words[1] "__complete=$cur" $words[2..] 2>/dev/null)
  set -q __parley_found[1]
end
complete -c parley -f -n __parley_candidates -a '$__parley_found'
`,
	"powershell": `# parley completion for PowerShell
Register-ArgumentCompleter -Native -CommandName parley -ScriptBlock {
  param($wordToComplete, $commandAst, $cursorPosition)
  $words = @($commandAst.CommandElements | Where-Object { $_.Extent.EndOffset -lt $cursorPosition } | ForEach-Object { $_.ToString() })
  $rest = @($words | Select-Object -Skip 1)
  & $words[0] "__complete=$wordToComplete" @rest 2>$null | ForEach-Object {
    [System.Management.Automation.CompletionResult]::new($_, $_, 'ParameterValue', $_)
  }
}
`,
}
