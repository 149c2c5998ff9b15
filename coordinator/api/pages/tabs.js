// Elects one tab of the browser to hold the event stream for all tabs. A browser opens only six connections to a
// server, so with a stream per tab, the sixth tab would block every request.

const TAKE_OVER_MS = 40_000; // longer than the leader waits before it reports a silent stream

// Runs `lead(signal)` while this tab is the leader, and `receive(message)` for each message from another tab, until
// `signal` aborts. Returns the function that sends a message to the other tabs.
export function shareBetweenTabs(name, signal, lead, receive) {
  if (!navigator.locks) { // locks exist only in secure contexts
    lead(signal);
    return () => null;
  }
  const channel = new BroadcastChannel(name);
  let candidacy = null;
  let leading = false;
  let watchdog = 0;

  const watch = () => { // the browser may freeze the leader's tab without releasing its lock
    clearTimeout(watchdog);
    watchdog = setTimeout(() => {
      if (!leading && !document.hidden) stand(true);
      watch();
    }, TAKE_OVER_MS * (1 + Math.random() / 4));
  };
  const stand = async (steal) => {
    candidacy?.abort();
    const own = (candidacy = new AbortController());
    const ended = AbortSignal.any([signal, own.signal]);
    try {
      await navigator.locks.request(name, steal ? { steal } : { signal: ended }, () => {
        leading = true;
        return lead(ended);
      });
    } catch {
      if (ended.aborted) return;
      leading = false; // another tab has taken over
      stand(false);
    }
  };
  channel.addEventListener("message", ({ data }) => {
    if (!data.hello) watch();
    receive(data, leading);
  });
  signal.addEventListener("abort", () => { clearTimeout(watchdog); channel.close(); });
  watch();
  stand(false);
  return (message) => signal.aborted || channel.postMessage(message);
}
