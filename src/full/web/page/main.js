// The entry point of the page's script. Start reading here.
//
// Open any node's address in a browser, and this page shows the whole cluster: who leads, which links
// work, and what each replica stores for a key. Data flows in one direction:
//
//   a timer, or a user's action ──► pollNode ──► the model (`nodes`) ──► render ──► the document
//
// A button that cuts a link does not redraw the link. It sends a request and then polls, so the page
// shows what the nodes report rather than what it expects of them.
//
//   shared/                               helpers and buttons, which the demo's page uses too
//   format.js                             numbers, sizes, times, stored text and suggested commands
//   nodes.js, links.js                    the model, and the polling that updates it
//   summary.js                            the header and the alerts
//   topology.js                           the cluster diagram
//   events.js, metrics.js, charts.js      the nodes' logs and statistics
//   key_list.js, selection.js             browsing keys, and choosing one
//   rounds.js, copies.js                  reading every node's copy of the keys in view, and comparing them
//   listings.js                           finds the keys on the other side of a partition
//   key_table.js, headline.js             the table of those copies, and what it adds up to
//   editor.js, undo.js                    the actions on that key: Get, Put, Delete and Undo
//   key_requests.js, write_queue.js       their requests, and the order of those
//   form.js, ttl_field.js                 what the editor's fields hold
//   editor_messages.js                    what is running, and what has failed
//   remote_changes.js, newer_copies.js    notice other clients' writes to the key
//   inspector.js                          the versions of one key
//   experiments.js, experiment_steps.js   guided experiments, and their steps
//   experiment_panel.js                   leads the user through one
//
// There is no framework and no build step. The server concatenates the files into one script, with this
// file last. They share one global scope, so every top-level name must be unique across the files.

/** The animation frame that was last requested for `render`. */
let renderFrame = 0;

/** Redraws the page before the next frame. Polls that finish together cause only one redraw. */
function scheduleRender() {
  cancelAnimationFrame(renderFrame);
  renderFrame = requestAnimationFrame(render);
}

function render() {
  if (awaitsFirstPoll(localNode)) {
    return;
  }

  renderTopology();
  renderNodeSelect();
  renderKeyList();
  readMissingCopies();

  // The rest waits until each node's first poll has ended. It would briefly call a new node unreachable.
  if (nodes.some(awaitsFirstPoll)) {
    return;
  }

  renderSummary();
  renderEvents();
  renderMetrics();
  renderCharts();
  renderInspector();
  retryIfNodeHasRecovered();
  reloadIfChanged();
  renderEditorMessages();
  renderExperiment();
}

async function main() {
  // A phone gets a short page. This is the width at which the style sheet's rules for phones begin.
  byId("more").open = !matchMedia("(max-width: 700px)").matches;

  // The charts and the table's layout depend on the room that they have.
  byId("more").addEventListener("toggle", scheduleRender);
  window.addEventListener("resize", scheduleRender);

  // A hidden tab reads no copies, so catch up when it is shown again.
  document.addEventListener("visibilitychange", refreshCopies);

  initCharts();
  initKeyList();
  initSelection();
  initEditor();
  initTtlField();
  initInspector();
  initExperimentPanel();

  setInterval(() => {
    for (const node of nodes) {
      pollNode(node);
    }
  }, POLL_INTERVAL_MS);

  await pollNode(localNode);

  // A round asks only the nodes that have replied to a poll.
  for (const node of remoteNodes.values()) {
    pollNode(node).then(refreshCopies);
  }

  // The editor's message names the node only if there are several, which the first poll has revealed.
  selectKeyFromUrl();
  pollKeyList();
}

main();
