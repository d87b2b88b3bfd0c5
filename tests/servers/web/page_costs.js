// Runs in a node's page before the page's own script, for page_costs.rs. It records the page's requests, and
// replaces its clock with one that advances only while no request is in flight. So the page sends the same
// requests in each second, however busy the machine is.
//
// The block keeps these names out of the page's global scope.
{
  const SECOND_MS = 1000;

  let now = 0;
  let lastTimerId = 0;

  /** Each timer as `{ callback, dueAt, period }`, by its id. The period is null for a timeout. */
  const timers = new Map();

  /** The promises of the requests in flight, and of the bodies that are being read. */
  const pending = new Set();

  /** The requests since the last call of `runSecond`, each as `{ url, bytes }`. */
  let requests = [];

  function addTimer(callback, delay, period) {
    lastTimerId += 1;
    timers.set(lastTimerId, { callback, dueAt: now + delay, period });
    return lastTimerId;
  }

  performance.now = () => now;
  window.setTimeout = (callback, delay = 0) => addTimer(callback, delay, null);
  window.setInterval = (callback, period) => addTimer(callback, period, period);
  window.clearTimeout = id => timers.delete(id);
  window.clearInterval = id => timers.delete(id);
  AbortSignal.timeout = () => new AbortController().signal;

  function track(promise) {
    pending.add(promise);
    return promise.finally(() => pending.delete(promise));
  }

  const realFetch = window.fetch;
  window.fetch = async (url, options) => {
    const request = { url, bytes: 0 };
    requests.push(request);

    const response = await track(realFetch(url, options));
    request.bytes = Number(response.headers.get("Content-Length"));
    return response;
  };

  for (const name of ["json", "text", "arrayBuffer"]) {
    const readBody = Response.prototype[name];
    Response.prototype[name] = function () {
      return track(readBody.call(this));
    };
  }

  /** Waits until the page has handled every response, and has redrawn itself. */
  async function settle() {
    do {
      await Promise.allSettled(pending);
      await scheduler.postTask(() => {});

      // A hidden tab draws no frames.
      if (!document.hidden) {
        await new Promise(requestAnimationFrame);
      }
    } while (pending.size > 0);
  }

  /** Advances the clock by a second, and returns the requests since the last call. */
  window.runSecond = async () => {
    const end = now + SECOND_MS;

    await settle();
    while (now < end) {
      now = Math.min(end, ...[...timers.values()].map(timer => timer.dueAt));
      for (const [id, timer] of [...timers].filter(([, timer]) => timer.dueAt <= now)) {
        if (timer.period === null) {
          timers.delete(id);
        } else {
          timer.dueAt += timer.period;
        }
        timer.callback();
      }
      await settle();
    }

    const sent = requests;
    requests = [];
    return sent;
  };
}
