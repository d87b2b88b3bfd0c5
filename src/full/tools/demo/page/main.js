// The entry point of the demo's script. Start reading here.
//
// The page polls the supervisor, and draws what the nodes have reported to it. A button only sends a
// request, and looks busy meanwhile. The effect appears with a later poll.
//
//   cluster.js, faults.js        the model: the nodes' reports, the events, and what is broken
//   nodes.js, legend.js          each node's card, and what the marks mean
//   links.js, traffic.js         the links between the cards, and the messages on them
//   columns.js, logs.js          choose the entries to show, and draw them
//   counter.js                   the counter, and what became of the clients' requests
//   election.js                  finds the last election in the events, and why it happened
//   steps.js, write_steps.js     turn the events of an election, or of one write, into steps
//   replay.js, moment.js         play those steps, and work out the cluster's state at each
//   ballots.js                   each node's last entry, timer and vote at a step
//   message.js, diagram.js       draw a step between the cards, and all steps as a sequence diagram
//   situation.js, eventual.js    explain the state of the cluster, in each mode
//   introduction.js, labs.js     what a new viewer is led through
//   hang_lab.js, crash_lab.js    the two labs about elections
//   summary.js                   the end of the labs
//   guide.js, url.js             the panel that does the leading and the explaining, and its place
//
// The server concatenates the files into one script, after those in `src/full/web/page/shared`.

const POLL_INTERVAL_MS = 100;

/** The time between polls while the supervisor does not respond. */
const RETRY_INTERVAL_MS = 1000;

/** The widest screen that narrow.css treats as a phone. */
const PHONE_WIDTH_MAX = 799;

const DISCONNECTED_MESSAGE = "The demo is not responding. If you have stopped it, start it again: this "
  + "page reconnects by itself.";

/** Brings the page's own state up to date with the last poll. */
function update() {
  updateLastElection();
  updateSolvedLabs();
  updateGuide();
  replayRequestedWrite();
  updateReplay();
}

function render() {
  const { dataset } = document.body;
  dataset.mode = cluster.mode;
  dataset.hidden = introduction === null ? "" : partsHiddenAt(introduction.stepIndex).join(" ");
  dataset.time = replay === null ? "present" : "past";
  dataset.subject = replay?.subject.write ? "write" : "";

  dataset.arrangement = chooseArrangement();

  const moment = replay?.moment ?? presentMoment();
  renderNodes(moment, currentStep());
  renderCounter();
  if (replay !== null) {
    renderPastLogs(replay.moment, replay.recording.entry);
  } else if (isRaftMode()) {
    renderPresentLogs();
  }

  renderGuide();

  // These are measured from the cards, so everything that can move a card comes first.
  renderLinks(moment);
  renderTraffic();
  renderReplay();
  renderLegend();
}

/** Logs are compared one above the other. And on a phone, a triangle has no room for cards with buttons. */
function chooseArrangement() {
  return isRaftMode() || window.innerWidth <= PHONE_WIDTH_MAX ? "rows" : "triangle";
}

/** On a small screen, a button may be far from its effect. This shows the explanation and the nodes. */
function scrollToResult() {
  const isTopHidden = document.querySelector("main").getBoundingClientRect().top < 0;
  const isBottomHidden = ["cluster-body", "losses"].some(id => {
    return byId(id).getBoundingClientRect().bottom > window.innerHeight;
  });
  if (isTopHidden || isBottomHidden) {
    document.querySelector("main").scrollIntoView();
  }
}

/** Polls once, redraws the page, and returns whether the supervisor responded. */
async function refresh() {
  try {
    await pollCluster();
  } catch {
    showConnection(false);
    return false;
  }

  if (document.body.classList.contains("disconnected")) {
    showConnection(true);
  }
  update();
  render();
  return true;
}

/** Without the supervisor, the page keeps its last picture, which is not live and has no working button. */
function showConnection(isConnected) {
  document.body.classList.toggle("disconnected", !isConnected);
  document.querySelector("main").inert = !isConnected;
  setText(byId("time").firstElementChild, isConnected ? "Live" : "As last seen");
  setText(byId("load"), "");
  setText(byId("alert"), isConnected ? "" : DISCONNECTED_MESSAGE);
}

async function main() {
  initReplay();
  initGuide();

  for (;;) {
    const hasResponded = await refresh();
    await new Promise(resolve => setTimeout(resolve, hasResponded ? POLL_INTERVAL_MS : RETRY_INTERVAL_MS));

    // A hidden tab gets no animation frames. It stops polling here, and so the clients stop too.
    await new Promise(requestAnimationFrame);
  }
}

main();
