// Decides whether this tab may have an event stream. Over HTTP/1.1, all tabs share six connections to a site, so
// only the tabs that were shown last stream. The others poll.

const MOST_STREAMS = 3;
const IS_MULTIPLEXED = /^h[23]/.test(performance.getEntriesByType("navigation")[0]?.nextHopProtocol);

const channel = new BroadcastChannel("pgbr-streams");
const id = Math.random();
const newer = new Set(); // ids of the tabs that were shown after this one, and still want a stream
let shownAt = 0;

export const mayStream = () => IS_MULTIPLEXED || newer.size < MOST_STREAMS;

export const claimStream = () => {
  newer.clear();
  shownAt = Date.now();
  channel.postMessage({ id, shownAt });
};

export const releaseStream = () => channel.postMessage({ id, shownAt: 0 });

// `changed` is called whenever another tab changes the result of `mayStream`.
export const startTabs = (changed) => {
  channel.onmessage = ({ data: other }) => {
    const before = mayStream();
    if (other.shownAt > shownAt) newer.add(other.id);
    else newer.delete(other.id);
    if (mayStream() !== before) changed();
  };
};
