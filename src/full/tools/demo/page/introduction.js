// The introduction: a few steps that each add one idea, and the part of the page that shows it.
//
// It runs on the live cluster, usually with the clients paused. guide.js displays the steps. They give the
// rules from which the labs' answers can be worked out, but never those answers. A step has:
//
// - `title` and `text(leader)`, and `detail(leader)` if it has a second paragraph.
// - `reveals`, the parts of the page that are hidden until this step. See `data-hidden` in style.css.
// - `sendsWrite`, if its button sends the viewer's write. The step is over once that is acknowledged.
// - `offersReplay`, if it is about that write.

const INTRODUCTION = [
  {
    title: "Three servers, one counter",
    text: () => "Raft makes several servers agree on the order of all writes, so that their data survives "
      + "when one of them fails. These three nodes run on your machine, and are named after their ports. "
      + "Each keeps a copy of one counter.",
    reveals: [],
  },
  {
    title: "One node leads",
    text: leader => `${leader.port} is the leader, and it alone decides the order of the writes. `
      + "The other two are followers, which copy its decisions. A follower that is asked to write "
      + "passes the request on to the leader.",
    reveals: ["roles"],
  },
  {
    title: "A write goes into the log",
    text: () => `Each node keeps the writes as numbered entries in its log. ${describeHiddenEntries()} `
      + (introduction.hasWritten
        ? "You were the client, and your write has added 1 to the counter."
        : "You are the client: ask the leader to add 1 to the counter. That is fast, so the page "
          + "replays it slowly."),
    reveals: ["logs", "writes"],
    sendsWrite: true,
  },
  {
    title: "A majority commits a write",
    text: () => "The leader commits an entry once a majority, two of the three nodes, has it on disk. Only "
      + "then does it acknowledge the write to the client.",
    detail: () => "A committed entry is final, so each node can apply it to its counter.",
    reveals: ["counter"],
    offersReplay: true,
  },
  {
    title: "Silence starts an election",
    text: () => "The leader sends regular messages, or heartbeats. Each restarts a follower's election "
      + "timer. If it runs out, the node becomes a candidate, and asks for votes.",
    detail: () => "The timer gets a random length each time. Otherwise, both followers would ask together, "
      + "and each would vote for itself.",
    reveals: ["timers", "heartbeats"],
  },
  {
    title: "One vote per term",
    text: leader => `Each election begins a numbered term, and this is term ${leader.raft.term}. Entries `
      + "carry their term, and a leader that learns of a higher one steps down.",
    detail: () => "A node votes only once per term, and the winner needs two of the three votes. So a term "
      + "cannot have two leaders.",
    reveals: ["terms"],
  },
  {
    title: "Voters compare logs",
    text: () => "A node refuses its vote to a candidate whose log is behind its own: one that ends in an "
      + "older term, or earlier in the same term.",
    detail: () => "The winner then makes the other nodes' logs match its own.",
    reveals: [],
  },
  {
    title: "Now break it",
    text: () => "Raft promises that no acknowledged write is lost, as long as a majority of the nodes keep "
      + "their disks.",
    detail: () => "Test that in four labs, where clients send five writes a second to the nodes in turn. "
      + "Each write is a dot on its node, filled once acknowledged.",
    reveals: ["audit"],
  },
];

/** The parts of the page that appear only after the introduction. */
const PARTS_AFTER_INTRODUCTION = ["controls"];

/** The entries before this one list the nodes, and begin the first leader's term. */
const FIRST_WRITE_INDEX = 3;

function describeHiddenEntries() {
  const { firstIndex } = introduction;
  const purpose = firstIndex <= FIRST_WRITE_INDEX ? "set up the cluster, and " : "";
  return `The entries before ${formatIndex(firstIndex)} ${purpose}are hidden.`;
}

/** Returns the parts of the page that the steps up to `stepIndex` have not revealed yet. */
function partsHiddenAt(stepIndex) {
  const laterSteps = INTRODUCTION.slice(stepIndex + 1);
  return [...laterSteps.flatMap(step => step.reveals), ...PARTS_AFTER_INTRODUCTION];
}
