// Runs in a node's page, for editor_page.rs. It stands between the page and the network, and answers the
// page's questions.

const realFetch = window.fetch;

/** The request to hold back, as `{ method, outcome }`, or null. */
let nextHold = null;

let runningLoadCount = 0;
window.startedLoadCount = 0;

/** The body of each PUT that the page has sent. */
window.sentValues = [];

window.holdNext = (method, outcome) => {
  nextHold = { method, outcome };
  window.release = null;
};

window.fetch = async (url, options) => {
  if (options?.method === "PUT") {
    window.sentValues.push(options.body);
  }

  const isHeld = url.includes("/keys/") && (options?.method ?? "GET") === nextHold?.method;
  if (!isHeld) {
    return realFetch(url, options);
  }

  const { outcome } = nextHold;
  nextHold = null;
  const response = await respond(url, options, outcome);

  await new Promise(resolve => {
    window.release = resolve;
  });
  if (outcome === "is lost") {
    throw new Error("the connection broke");
  }
  return response;
};

/** See `click_and_hold` in editor_page.rs for the outcomes. */
async function respond(url, options, outcome) {
  const unavailable = new Response("no leader", { status: 503 });
  if (outcome === "fails") {
    return unavailable;
  }
  if (outcome === "is forbidden") {
    return new Response("forbidden", { status: 403 });
  }

  const response = await realFetch(url, options);
  return outcome === "is resent" ? unavailable : response;
}

/**
 * Like a proxy, changes the ETag of each response. `VERSION` in `pattern` stands for the text of
 * the node's tag, and an empty pattern removes the header.
 */
window.rewriteEtags = pattern => {
  const previousFetch = window.fetch;
  window.fetch = async (url, options) => {
    const response = await previousFetch(url, options);
    const tag = response.headers.get("ETag");
    if (tag === null) {
      return response;
    }

    const headers = new Headers(response.headers);
    if (pattern === "") {
      headers.delete("ETag");
    } else {
      headers.set("ETag", pattern.replace("VERSION", tag.replaceAll('"', "")));
    }
    const { status } = response;
    return new Response(status === 204 ? null : response.body, { status, headers });
  };
};

/** Makes each request whose path matches `pattern` time out, but without the wait. */
window.failRequests = pattern => {
  const previousFetch = window.fetch;
  window.fetch = async (url, options) => {
    if (pattern.test(new URL(url).pathname)) {
      throw new DOMException("signal timed out", "TimeoutError");
    }
    return previousFetch(url, options);
  };
};

// An obsolete read should leave no trace in the document, so only this count shows when it has ended.
for (const name of ["loadValue", "reloadInBackground"]) {
  const realLoad = window[name];
  window[name] = async target => {
    window.startedLoadCount += 1;
    runningLoadCount += 1;
    await realLoad(target);
    runningLoadCount -= 1;
  };
}

window.isIdle = () => runningLoadCount === 0 && pendingWrites.size === 0;

window.questions = [];
window.agreesTo = [];

/** What happens while each of the next questions is open, as functions. */
window.duringQuestions = [];

window.confirm = question => {
  window.questions.push(question);
  window.duringQuestions.shift()?.();
  return window.agreesTo.some(words => question.includes(words));
};

/** Like a user, this cannot change a field that is read-only. */
window.enter = (id, text) => {
  const field = byId(id);
  if (!field.readOnly) {
    field.value = text;
    field.dispatchEvent(new Event("input"));
  }
};

window.chooseOtherNode = () => {
  byId("node-select").value = idOf(nodes.find(node => node !== selectedNode()));
  byId("node-select").dispatchEvent(new Event("change"));
};

window.advanceClock = seconds => {
  const previousNow = Date.now;
  Date.now = () => previousNow() + seconds * 1000;
};

/** Sends a request as another client. The page's own code cannot run until the response has arrived. */
window.sendAtOnce = (method, url, body) => {
  const request = new XMLHttpRequest();
  request.open(method, url, false);
  request.send(body);
};

/** Calls `action` with the URL of each of the page's next `count` writes, just before that write is sent. */
window.beforeNextWrite = (action, count = 1) => {
  const previousFetch = window.fetch;
  let remaining = count;
  window.fetch = (url, options) => {
    if (remaining > 0 && ["PUT", "DELETE"].includes(options?.method)) {
      remaining -= 1;
      action(url);
    }
    return previousFetch(url, options);
  };
};
