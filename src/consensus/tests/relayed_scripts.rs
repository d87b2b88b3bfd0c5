//! What a follower does with a script after a conflict. The test plays the leader twice: at the end
//! of the link, and at the port to which the follower relays the script.

use std::io::{BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use super::clients::{TestClient, serve_clients};
use super::links::{FOLLOWER_TERM, TestLink, follower_of_node_2};
use super::reads::confirm;
use super::*;
use crate::base::sockets::is_closed_or_readable;
use crate::protocol::resp::client::encode_request;
use crate::server::connection::serve_connection;
use crate::server::session::ClientSession;

const EVAL: &str = "EVAL return(redis.call('INCR','hits')) 0";

const LEADER_ID: NodeId = 2;
const LEADER_INFO: &str = "+node_id:0000000000000002\r\n";

/// The entry that the leader names when it aborts the script's first transaction.
const CONFLICT_INDEX: Index = 2;

struct Scene {
    follower: TestNode,
    link: TestLink,
    /// The follower's thread for the client's connection.
    connection: TestClient<()>,
    /// The client's end of that connection.
    client: TcpStream,
    /// The leader's end of the relay's connection.
    relay: BufReader<TcpStream>,
}

impl Scene {
    /// A client pipelines `READONLY`, the script and `later_requests`. The script meets a conflict,
    /// and the follower connects to the leader's port.
    fn with_conflict(later_requests: &[&str]) -> Scene {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let (follower, _) = follower_of_node_2(&ModelDisk::default());
        let mut link = TestLink::connect_at(&follower, LEADER_ID, &address.to_string());

        let requests = [&["READONLY", EVAL], later_requests].concat();
        let pipeline: Vec<u8> = requests.into_iter().flat_map(encode).collect();
        let mut client = TcpStream::connect(address).expect("connect");
        client.write_all(&pipeline).expect("send the requests");
        client.shutdown(Shutdown::Write).expect("end the requests");

        let node = serve_clients(&follower);
        let session = ClientSession::new(1, address, accept(&listener).into(), address, None);
        let connection = TestClient::spawn(&follower, move |_| {
            serve_connection(session, &node);
            Ok(())
        });

        link.receive();
        link.report_conflict(CONFLICT_INDEX);
        Scene { follower, link, connection, client, relay: BufReader::new(accept(&listener)) }
    }

    /// Like [`Scene::with_conflict`], and goes on until the leader has received the script.
    fn with_relayed_script(later_requests: &[&str]) -> Scene {
        let mut scene = Scene::with_conflict(later_requests);
        scene.accept_settings();
        scene.commit(CONFLICT_INDEX, "9");
        scene.expect_request(EVAL);
        scene
    }

    /// Answers the first requests of a new connection.
    fn identify_as(&mut self, info: &str) {
        self.expect_request("READONLY");
        self.expect_request("INFO server");
        self.reply(&format!("+OK\r\n{info}"));
    }

    fn accept_settings(&mut self) {
        self.identify_as(LEADER_INFO);
        self.expect_request("HELLO 2");
        self.expect_request("SELECT 0");
        self.reply("*0\r\n+OK\r\n");
    }

    #[track_caller]
    fn expect_request(&mut self, request: &str) {
        let expected = Response::read(&mut encode(request).as_slice()).expect("valid RESP");
        assert_eq!(Response::read(&mut self.relay).expect("a request"), expected);
    }

    fn reply(&mut self, reply: &str) {
        self.relay.get_mut().write_all(reply.as_bytes()).expect("send the reply");
    }

    /// Commits the entry at `index`, which sets the script's key to `hits`.
    fn commit(&self, index: Index, hits: &str) {
        let prev_log = EntryId { index: index - 1, term: FOLLOWER_TERM };
        let entries = [put_entry(index, FOLLOWER_TERM, "hits", hits)];
        let request = append_request(FOLLOWER_TERM, prev_log, index, &entries);
        self.follower.append(&request).expect("accepted");
    }

    /// Plays the leader while the follower runs the script again, and checks the client's reply.
    fn expect_local_run(mut self) {
        confirm(&self.follower, self.link.give_read_index(CONFLICT_INDEX));
        self.link.receive();
        self.link.report_appended(CONFLICT_INDEX + 1);
        self.commit(CONFLICT_INDEX + 1, "10");

        assert_eq!(self.read_replies(), ["+OK", ":10"]);
    }

    /// Returns the lines that the client gets. The follower must send the leader nothing more.
    fn read_replies(mut self) -> Vec<String> {
        wait_for("the connection to end", || {
            assert_eq!(self.link.try_receive(), None, "the follower is executing another request");
            self.connection.is_finished().then_some(())
        });

        let mut replies = String::new();
        self.client.read_to_string(&mut replies).expect("read the replies");
        replies.lines().map(String::from).collect()
    }
}

fn encode(request: &str) -> Vec<u8> {
    let args: Vec<&[u8]> = request.split(' ').map(str::as_bytes).collect();
    encode_request(&args)
}

fn accept(listener: &TcpListener) -> TcpStream {
    listener.set_nonblocking(true).expect("set the mode");
    let (stream, _) = wait_for("a connection", || listener.accept().ok());

    stream.set_nonblocking(false).expect("set the mode");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("set the timeout");
    stream
}

#[test]
fn a_stale_read_sees_the_write_of_a_relayed_script() {
    let mut scene = Scene::with_relayed_script(&["GET hits"]);
    scene.reply(":10\r\n");

    wait_for("a request for a read index", || {
        assert!(!scene.connection.is_finished(), "the follower has replied without the write");
        (scene.follower.consensus.forwarder.forwarded_reads() > 0).then_some(())
    });
    confirm(&scene.follower, scene.link.give_read_index(CONFLICT_INDEX + 1));
    scene.commit(CONFLICT_INDEX + 1, "10");

    assert_eq!(scene.read_replies(), ["+OK", ":10", "$2", "10"]);
}

#[test]
fn a_script_is_not_relayed_until_the_earlier_entries_of_its_batch_are_committed() {
    let mut scene = Scene::with_conflict(&[]);
    scene.accept_settings();

    wait_for("the follower to wait for the commit", || {
        assert!(!is_closed_or_readable(scene.relay.get_ref()), "the script has been sent");
        (scene.follower.consensus.driver.count_waiters() > 0).then_some(())
    });

    scene.commit(CONFLICT_INDEX, "9");
    scene.expect_request(EVAL);
}

#[test]
fn a_script_in_doubt_is_not_run_again_and_no_later_request_is_executed() {
    for leaders_reply in ["", "*2\r\n:1\r\n", "-ERR outcome unknown: no majority\r\n"] {
        let mut scene = Scene::with_relayed_script(&["SET hits 0", "GET hits"]);
        scene.reply(leaders_reply);
        scene.relay.get_ref().shutdown(Shutdown::Both).expect("close the connection");

        let replies = scene.read_replies();
        let [earlier, script, set, get] = replies.as_slice() else {
            panic!("not one reply for each request: {replies:?}");
        };
        assert_eq!(earlier, "+OK");
        assert!(script.starts_with("-ERR outcome unknown"), "{script}");
        assert!(set.starts_with("-ERR") && set.ends_with("(nothing was changed)"), "{set}");
        assert_eq!(get, set);
    }
}

#[test]
fn a_script_that_the_leader_refuses_is_run_again() {
    let mut scene = Scene::with_relayed_script(&[]);
    scene.reply("-CLUSTERDOWN stopping: ask another node (not stored)\r\n");

    scene.expect_local_run();
}

#[test]
fn a_script_stays_on_the_follower_if_the_server_is_full_too_old_or_not_the_leader() {
    for info in [
        "-ERR max number of clients reached\r\n",
        "+kvstore_version:0.5.0 node_id:0000000000000002\r\n",
        "+node_id:0000000000000007\r\n",
    ] {
        let mut scene = Scene::with_conflict(&[]);
        scene.identify_as(info);
        assert!(Response::read(&mut scene.relay).is_err(), "the follower went on after {info}");

        scene.commit(CONFLICT_INDEX, "9");
        scene.expect_local_run();
    }
}

#[test]
fn a_follower_replies_to_the_notice_only_when_its_relayed_script_has_ended() {
    let Scene { follower, relay, .. } = Scene::with_relayed_script(&[]);
    let _link_to_other_follower = TestLink::connect(&follower, 3);
    let notice = RequestVote { term: 3, kind: VoteKind::PreVote, last_log: LOG_START };

    assert!(follower.request(LEADER_ID, PeerRequest::Vote(notice)).is_err());

    drop(relay);
    wait_for("the reply", || follower.request(LEADER_ID, PeerRequest::Vote(notice)).ok());
}

/// Node 3 is down, so the script cannot commit until the former leader is elected again.
#[test]
fn a_relayed_script_does_not_delay_an_election_that_needs_the_former_leader() {
    let scene = Scene::with_relayed_script(&[]);
    let last_log = EntryId { index: CONFLICT_INDEX, term: FOLLOWER_TERM };
    let pre_vote = RequestVote { term: 3, kind: VoteKind::PreVote, last_log };

    scene.follower.request(LEADER_ID, PeerRequest::Vote(pre_vote)).expect("a reply");

    assert!(!scene.connection.is_finished(), "the reply has waited for the script");
    drop(scene.relay);
}
