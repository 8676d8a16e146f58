package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/internal/auth/redact"
	"github.com/parley-mesh/parley/internal/control/api"
)

// Reload rereads the identity, the tokens and the configuration file, and waits until the handlers that it started
// are in service. If ctx is done first, they continue starting in the background.
func (a *Agent) Reload(ctx context.Context, opts api.ReloadOptions) (api.Reload, error) {
	if a.stopped.Load() {
		return api.Reload{}, api.Stopping("", hub.ErrStopping)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.ctx, cancel)()
	result, started := a.reload(a.ctx, opts)
	var problems []string
	if result.Error != "" {
		problems = append(problems, result.Error)
	}
	for _, h := range started {
		err := h.Settled(ctx)
		switch {
		case a.ctx.Err() != nil:
			return result, api.Stopping("", hub.ErrStopping)
		case ctx.Err() != nil:
			return result, api.NewFault(api.CodeCanceled, "", "the caller stopped waiting, and the reload continues", ctx.Err())
		case !slices.Contains(a.handlers.list(), h): // a later reload has removed it
		case err != nil:
			problems = append(problems, fmt.Sprintf("the handler %q cannot run: %v", h.Command().Line, err))
		}
	}
	if len(problems) > 0 {
		return result, settingFault(nil, "the reload of %s failed: %s", a.Cluster.Name(), strings.Join(problems, "; "))
	}
	return result, nil
}

// lastReload returns the result of the latest reload, or nil. Its Error does not include commands that cannot run;
// the handler states report those.
func (a *Agent) lastReload() *api.Reload { return a.reloaded.Load() }

// reload does the work of Reload without waiting. started lists the handlers that are not in service yet.
func (a *Agent) reload(ctx context.Context, opts api.ReloadOptions) (result api.Reload, started []*handler) {
	a.reloading.Lock()
	defer a.reloading.Unlock()
	a.systemd.reloading(func() error {
		identity := a.reloadIdentity()
		change, tokens := a.reloadTokensLocked()
		var file error
		result, started, file = a.reloadFileLocked(ctx, opts)
		result.Tokens = change
		err := errors.Join(identity, tokens, file)
		if err == nil {
			return nil
		}
		// Redact the error, which may quote a file, because it goes to systemd and into status reports for other nodes.
		result.Error = redact.Invitations(strings.ReplaceAll(err.Error(), "\n", "; "))
		return errors.New(result.Error)
	})
	result.Time = time.Now()
	a.reloaded.Store(new(result))
	result.Identity = a.identity()
	return result, started
}

// reloadIdentity rereads the node's identity files without waiting for the node's own check, which runs every ten
// seconds.
func (a *Agent) reloadIdentity() error {
	if !a.HasIdentity() {
		return nil
	}
	const oldStays = "cannot reload the identity; keeping the current one"
	err := a.Cluster.ReloadIdentity()
	if err != nil {
		a.log.Error(oldStays, "identity", a.cfg.Cluster.Security.Identity.Dir(), "err", err)
		return fmt.Errorf("%s: %w", oldStays, err)
	}
	return nil
}

// reloadTokensLocked applies the gateway's token file. A file that is invalid or unreadable still takes away every
// right that it does not grant.
func (a *Agent) reloadTokensLocked() (*api.TokenChange, error) {
	if a.cfg.RereadTokens == nil {
		return nil, nil
	}
	tokens, warnings, err := a.cfg.RereadTokens()
	if err != nil {
		change := a.gateway.RestrictTokens(tokens)
		err = fmt.Errorf("the gateway accepts only those old tokens that are still on a valid line (%d removed, %d narrowed, %d unchanged): %w",
			change.Removed, change.Narrowed, change.Unchanged, err)
		a.log.Error("cannot reload the tokens", "err", err)
		return &change, err
	}
	change := a.gateway.ReplaceTokens(tokens)
	for _, w := range warnings {
		a.log.Warn(w)
	}
	change.Warning = strings.Join(warnings, "; ")
	a.log.Info("tokens reloaded", "added", change.Added, "removed", change.Removed, "narrowed", change.Narrowed, "widened", change.Widened)
	return &change, nil
}

// reloadFileLocked applies the configuration file. If any part of the file is invalid, nothing changes.
func (a *Agent) reloadFileLocked(ctx context.Context, opts api.ReloadOptions) (api.Reload, []*handler, error) {
	log := a.cfg.Cluster.Logger
	if a.cfg.Reread == nil {
		if !a.HasIdentity() && a.cfg.RereadTokens == nil {
			log.Warn("nothing to reload: there is no --config, --identity or --http-token-file")
		}
		return api.Reload{}, nil, nil
	}
	mapsBefore := a.maps.Specs()
	s, err := a.cfg.Reread()
	if err == nil {
		err = a.eventHandlers.check(ctx, s.EventHandlers)
	}
	if err == nil {
		err = a.applyFallibleLocked(s)
	}
	if err != nil {
		log.Error("cannot reload the configuration; keeping the current one", "err", err)
		return api.Reload{}, nil, fmt.Errorf("the old configuration remains in effect: %w", err)
	}
	if optionsDiffer := a.maps.Retain(s.Maps); optionsDiffer {
		s.NeedRestart = append(s.NeedRestart, "map")
		slices.Sort(s.NeedRestart)
	}
	a.cfg.LogLevel.Set(s.LogLevel)
	result, started := a.handlers.apply(ctx, s.Handlers, opts.Workers)
	a.eventHandlers.apply(s.EventHandlers, &result)
	result.NeedRestart = s.NeedRestart
	result.Maps = mapChange(mapsBefore, a.maps.Specs())
	log.Info("configuration reloaded: handler, event-handler, port, map, log-level and tag apply now, other keys after a restart", "log-level", s.LogLevel.String())
	if len(s.NeedRestart) > 0 {
		log.Warn("changed keys require a restart", "keys", strings.Join(s.NeedRestart, ","))
	}
	return result, started, nil
}

// applyFallibleLocked applies the settings that can fail: either all of them or none. The caller removes old maps
// afterwards, because a removal cannot be undone.
func (a *Agent) applyFallibleLocked(s Settings) error {
	before := a.maps.Specs()
	err := a.maps.Add(s.Maps)
	if err == nil {
		err = a.applyTagsAndPortsLocked(s)
	}
	if err != nil {
		a.maps.Retain(before)
	}
	return err
}

// applyTagsAndPortsLocked changes only the tags that were edited in the file, so that it does not undo Agent.Tags.
func (a *Agent) applyTagsAndPortsLocked(s Settings) error {
	if maps.Equal(s.Tags, a.configuredTags) {
		return a.tunnels.Apply(s.Ports)
	}
	a.tagsMu.Lock()
	defer a.tagsMu.Unlock()
	before, tags := a.tags(), a.tags()
	for key := range a.configuredTags {
		if _, stays := s.Tags[key]; !stays {
			delete(tags, key)
		}
	}
	for key, value := range s.Tags {
		if old, existed := a.configuredTags[key]; !existed || old != value {
			tags[key] = value
		}
	}
	if err := a.Cluster.SetTags(tags); err != nil {
		return err
	}
	if err := a.tunnels.Apply(s.Ports); err != nil {
		return errors.Join(err, a.Cluster.SetTags(before))
	}
	a.configuredTags = s.Tags
	return nil
}
