// Shared listeners for the abort signals of calls.

/** @type {WeakMap<AbortSignal, {tasks: Set<() => void>, listener: () => void}>} */
const watched = new WeakMap();

/**
 * Runs task when signal aborts, and returns a function that unregisters it. Tasks for one signal share a listener,
 * because Node warns if there are more than ten.
 * @param {AbortSignal} signal
 * @param {() => void} task
 */
export function onAbort(signal, task) {
  const { tasks, listener } = watched.get(signal) ?? watch(signal);
  tasks.add(task);
  return () => {
    tasks.delete(task);
    if (tasks.size > 0) return;
    watched.delete(signal);
    signal.removeEventListener("abort", listener);
  };
}

/** @param {AbortSignal} signal */
function watch(signal) {
  /** @type {Set<() => void>} */
  const tasks = new Set();
  const entry = { tasks, listener: () => tasks.forEach((task) => task()) };
  watched.set(signal, entry);
  signal.addEventListener("abort", entry.listener);
  return entry;
}
