//! What a follower does with a script after a conflict. The test plays the leader.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use super::clients::{TestClient, script_call, serve_clients};
use super::links::{
    FOLLOWER_TERM, TestLink, depose, elected_leader, follow_node_2, follower_of_node_2,
};
use super::reads::confirm;
use super::*;
use crate::config::VALUE_BYTES_MAX;
use crate::consensus::clients::forward::REPLY_GRACE;
use crate::consensus::clients::forward::RETRY_DELAY;
use crate::consensus::clients::forward_script;
use crate::consensus::state_machine::request::Proposal;
use crate::node::{ConnectionState, Node};
use crate::peers::messages::raft_messages::AppendedRange;
use crate::protocol::resp::client::encode_request;
use crate::protocol::script::{ScriptCall, ScriptOutcome};
use crate::server::connection::serve_connection;
use crate::server::session::ClientSession;

const SCRIPT: &str = "return(redis.call('INCR','hits'))";

const LEADER_ID: NodeId = 2;

/// The entry that the leader names when it aborts the script's first transaction.
const CONFLICT_INDEX: Index = 2;

/// The entry that the leader names in its reply to the script itself.
const SCRIPT_INDEX: Index = 3;

struct Scene {
    follower: TestNode,
    node: Arc<Node>,
    link: TestLink,
    /// The follower's thread for the client's connection.
    connection: TestClient<()>,
    /// The client's end of that connection.
    client: TcpStream,
}

impl Scene {
    /// A client pipelines `READONLY`, the script and `later_requests`. The script's transaction
    /// meets a conflict, and the leader then receives the script itself.
    fn with_forwarded_script(later_requests: &[&str]) -> Scene {
        let (follower, mut link) = follower_of_node_2(&ModelDisk::default());
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");

        let eval = format!("EVAL {SCRIPT} 0");
        let requests = [&["READONLY", &eval], later_requests].concat();
        let pipeline: Vec<u8> = requests.into_iter().flat_map(encode).collect();
        let mut client = TcpStream::connect(address).expect("connect");
        client.write_all(&pipeline).expect("send the requests");
        client.shutdown(Shutdown::Write).expect("end the requests");

        let node = Arc::new(serve_clients(&follower));
        let (stream, _) = listener.accept().expect("the client has connected");
        let session = ClientSession::new(1, address, stream.into(), address, None);
        let serving_node = Arc::clone(&node);
        let connection = TestClient::spawn(&follower, move |_| {
            serve_connection(session, &serving_node);
            Ok(())
        });

        assert_ne!(link.receive(), script_message(), "the first run is the follower's");
        link.report_conflict(CONFLICT_INDEX);

        let mut scene = Scene { follower, node, link, connection, client };
        scene.commit(CONFLICT_INDEX, "9");
        assert_eq!(scene.link.receive(), script_message());
        scene
    }

    fn report(&mut self, outcome: ScriptOutcome) {
        self.link.report_result(SCRIPT_INDEX, outcome.into_result());
    }

    /// Commits the entry at `index`, which sets the script's key to `hits`.
    fn commit(&self, index: Index, hits: &str) {
        let prev_log = EntryId { index: index - 1, term: FOLLOWER_TERM };
        let entries = [put_entry(index, FOLLOWER_TERM, "hits", hits)];
        let request = append_request(FOLLOWER_TERM, prev_log, index, &entries);
        self.follower.append(&request).expect("accepted");
    }

    /// Returns the lines that the client gets after the reply to `READONLY`. The follower must send
    /// the leader nothing more.
    fn read_replies(mut self) -> Vec<String> {
        wait_for("the connection to end", || {
            assert_eq!(self.link.try_receive(), None, "the follower is executing another request");
            self.connection.is_finished().then_some(())
        });

        let mut replies = String::new();
        self.client.read_to_string(&mut replies).expect("read the replies");
        replies.lines().skip(1).map(String::from).collect()
    }
}

fn encode(request: &str) -> Vec<u8> {
    let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
    encode_request(&args)
}

fn script_message() -> PeerRequest {
    let proposal = Proposal::of_script(&script_call(SCRIPT));
    PeerRequest::Forward { wants_read: false, proposals: proposal.bytes().to_vec() }
}

fn appended(reply: &str) -> ScriptOutcome {
    ScriptOutcome::Appended(format!("{reply}\r\n").into_bytes())
}

#[test]
fn the_reply_waits_for_the_commit_and_a_stale_read_sees_the_write() {
    let mut scene = Scene::with_forwarded_script(&["GET hits"]);

    scene.report(appended(":10"));
    assert!(scene.connection.is_held_back(), "the script's entry is not committed");

    scene.commit(SCRIPT_INDEX, "10");
    assert_eq!(scene.read_replies(), [":10", "$2", "10"]);
}

#[test]
fn a_script_whose_reply_is_lost_is_not_run_again_and_no_later_write_overtakes_it() {
    let mut scene = Scene::with_forwarded_script(&["SET hits 0"]);

    scene.link.break_and_reconnect();

    let replies = scene.read_replies();
    let [script, set] = replies.as_slice() else {
        panic!("not one reply for each request: {replies:?}");
    };
    assert!(script.starts_with("-ERR outcome unknown"), "{script}");
    assert!(set.ends_with("(nothing was changed)"), "{set}");
}

/// The leader's reply names two entries, and the next leader keeps only the first.
#[test]
fn a_script_that_may_be_committed_is_not_denied() {
    let mut scene = Scene::with_forwarded_script(&[]);
    let range = AppendedRange { first_index: SCRIPT_INDEX, last_index: SCRIPT_INDEX + 1 };
    scene.link.report_range(range, appended(":10").into_result());

    scene.commit(SCRIPT_INDEX, "10");
    depose(&scene.follower);

    let replies = scene.read_replies();
    assert!(replies[0].starts_with("-ERR outcome unknown"), "{replies:?}");
}

#[test]
fn a_reply_that_looks_like_an_error_of_the_server_is_passed_on_like_any_other() {
    for reply in ["-ERR outcome unknown for payment 17", "-CLUSTERDOWN no leader (not stored)"] {
        let mut scene = Scene::with_forwarded_script(&["GET hits"]);

        scene.report(appended(reply));
        scene.commit(SCRIPT_INDEX, "10");

        assert_eq!(scene.read_replies(), [reply, "$2", "10"]);
    }
}

#[test]
fn a_script_that_was_deferred_or_has_conflicted_is_forwarded_again() {
    let mut scene = Scene::with_forwarded_script(&[]);

    for outcome in [ScriptOutcome::Deferred, ScriptOutcome::Conflicted] {
        scene.report(outcome);
        assert_eq!(scene.link.receive(), script_message());
    }
    scene.report(appended(":10"));
    scene.commit(SCRIPT_INDEX, "10");

    assert_eq!(scene.read_replies(), [":10"]);
}

/// Without a pause between its attempts, a slow script could keep the leader busy all that time.
#[test]
fn a_script_that_keeps_conflicting_on_the_leader_pauses_and_in_the_end_gives_up() {
    let mut scene = Scene::with_forwarded_script(&[]);
    scene.commit(SCRIPT_INDEX, "9");

    let started_at = Instant::now();
    let mut attempts = 1;
    scene.report(ScriptOutcome::Conflicted);
    wait_for("the follower to give up", || {
        if scene.link.try_receive().is_some() {
            assert!(started_at.elapsed() >= attempts * RETRY_DELAY, "the follower has not paused");
            attempts += 1;
            scene.report(ScriptOutcome::Conflicted);
        }
        scene.connection.is_finished().then_some(())
    });

    let replies = scene.read_replies();
    assert!(replies[0].starts_with("-ERR the script could not commit"), "{replies:?}");
    assert!(replies[0].ends_with("(nothing was changed)"), "{replies:?}");
}

/// The leader would refuse the message, and break the link that all clients share.
#[test]
fn a_script_that_is_too_large_for_a_message_stays_on_the_follower() {
    let (follower, mut link) = follower_of_node_2(&ModelDisk::default());

    let client = TestClient::spawn(&follower, |consensus| {
        let argument = vec![0; VALUE_BYTES_MAX];
        let call = ScriptCall { arguments: vec![&argument], ..script_call(SCRIPT) };
        forward_script::forward(&call, &mut consensus.new_batch())
    });
    wait_for("the follower to decide", || {
        assert!(link.try_receive().is_none(), "the script was forwarded");
        client.is_finished().then_some(())
    });

    assert_eq!(client.result().expect("nothing has failed"), ScriptOutcome::Declined);
}

#[test]
fn a_leader_does_not_forward_a_script_to_itself() {
    let (leader, _link) = elected_leader(&ModelDisk::default());
    let state = &mut ConnectionState::default();

    let outcome = serve_clients(&leader).forward_script(&script_call(SCRIPT), state);

    assert_eq!(outcome.expect("nothing has failed"), ScriptOutcome::Declined);
}

#[test]
fn a_run_on_the_leader_may_outlast_the_request_timeout() {
    const REQUEST_TIMEOUT: Duration = Duration::from_millis(10);

    let follower = TestNode::with_request_timeout(REQUEST_TIMEOUT);
    let mut link = follow_node_2(&follower);

    let client = TestClient::spawn(&follower, |consensus| {
        forward_script::forward(&script_call(SCRIPT), &mut consensus.new_batch())
    });
    link.receive();
    thread::sleep(10 * REQUEST_TIMEOUT + REPLY_GRACE);
    link.report_result(SCRIPT_INDEX, appended(":10").into_result());

    assert_eq!(client.result().expect("the follower has waited"), appended(":10"));
}

#[test]
fn a_script_that_the_leader_declines_runs_on_the_follower_again() {
    let mut scene = Scene::with_forwarded_script(&[]);
    scene.link.report_result(SCRIPT_INDEX, ScriptOutcome::Declined.into_result());
    scene.commit(SCRIPT_INDEX, "20");

    confirm(&scene.follower, scene.link.give_read_index(SCRIPT_INDEX));
    assert_ne!(scene.link.receive(), script_message());
    scene.link.report_appended(SCRIPT_INDEX + 1);
    scene.commit(SCRIPT_INDEX + 1, "21");

    assert_eq!(scene.read_replies(), [":21"]);
}

/// Neither a further message nor a read index may hold up the stop.
#[test]
fn a_stopping_node_gives_up_a_script_that_has_changed_nothing() {
    for outcome in [ScriptOutcome::Deferred, ScriptOutcome::Declined] {
        let mut scene = Scene::with_forwarded_script(&[]);
        scene.node.stop.request();

        scene.report(outcome);
        scene.commit(SCRIPT_INDEX, "9");

        let replies = scene.read_replies();
        assert!(replies[0].starts_with("-CLUSTERDOWN"), "{replies:?}");
        assert!(replies[0].ends_with("(not stored)"), "{replies:?}");
    }
}

/// The batch has an entry for the aborted transaction, but that is no reason for doubt.
#[test]
fn a_script_that_no_leader_has_accepted_is_not_in_doubt() {
    let mut scene = Scene::with_forwarded_script(&[]);
    scene.follower.consensus.driver.mark_stopping();

    scene.link.decline();

    let replies = scene.read_replies();
    assert!(replies[0].ends_with("(not stored)"), "{replies:?}");
}

#[test]
fn a_follower_replies_to_the_notice_only_when_its_script_has_been_answered() {
    let mut scene = Scene::with_forwarded_script(&[]);
    let notice = PeerRequest::Resign { term: 2 };

    assert!(scene.follower.request(LEADER_ID, notice.clone()).is_err());

    scene.link.break_and_reconnect();
    scene.follower.request(LEADER_ID, notice).expect("a reply");
}
