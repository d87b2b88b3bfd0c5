//! Exchanges over a real socket, with a peer whose pages of versions are long.

use std::io::Write;
use std::net::TcpListener;
use std::thread;

use super::*;
use crate::base::random::Random;
use crate::command::operation::OpResult;
use crate::config::KEY_BYTES_MAX;
use crate::peers::anti_entropy::version_list::BucketCursor;
use crate::peers::identity::LinkId;
use crate::protocol::peer::encode_reply;
use crate::protocol::{ReplyEncoder, ReplyFormat};

const FIRST_PAGE: BucketCursor = BucketCursor { shard: 0, bucket: 0, after: None };

/// Returns a new connection, and the peer's end of it.
fn connect(mut configuration: Configuration) -> (PeerConnection, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let handle = Arc::new(PeerHandle::new(LinkId(1), &address));
    configuration.limits.link_reply_timeout = Duration::from_secs(30);

    let peer = thread::spawn(move || {
        let (stream, _) = listener.accept().expect("accepted");
        Response::read(&mut BufReader::new(&stream)).expect("a MEET");
        send_reply(&stream, vec![OpResult::Integer(3), "nonce".into()]).expect("written");
        stream
    });
    let connection = PeerConnection::open(&address, &handle, &configuration).expect("connected");
    (connection, peer.join().expect("the peer has replied"))
}

fn send_reply(mut stream: &TcpStream, parts: Vec<OpResult>) -> io::Result<()> {
    let mut bytes = Vec::new();
    let reply = encode_reply(&OpResult::List(parts));
    ReplyEncoder { out: &mut bytes, format: ReplyFormat::Resp2 }.result(&reply);
    stream.write_all(&bytes)
}

/// Runs `test` on a connection to a peer whose replies have these lengths, in order.
fn with_peer(reply_lengths: &[usize], test: impl FnOnce(PeerConnection)) {
    let (connection, stream) = connect(Configuration::default());
    thread::scope(|scope| {
        scope.spawn(|| serve(&stream, reply_lengths));
        test(connection);
    });
}

/// Replies to up to 256 requests, and reads nothing while a reply is being written. The first reply
/// consists of zeros, the second of ones, and so on.
fn serve(stream: &TcpStream, reply_lengths: &[usize]) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    for (number, &reply_bytes) in (0..=u8::MAX).zip(reply_lengths) {
        Response::read(&mut reader)?;
        send_reply(stream, vec![OpResult::Bytes(vec![number; reply_bytes]), OpResult::Null])?;
    }
    Ok(())
}

/// Returns the number that [`serve`] has put into each of these replies.
fn numbers_of(replies: Vec<PeerReply>) -> Vec<usize> {
    let mut numbers = Vec::new();
    for reply in replies {
        let PeerReply::Versions(page) = reply else { panic!("not a page: {reply:?}") };
        numbers.push(usize::from(page.bytes[0]));
    }
    numbers
}

/// Replies are matched with requests by their position. So once a page has been dropped, a later
/// one must be dropped too, even if it is short enough to fit.
#[test]
fn an_exchange_drops_the_pages_beyond_its_limit_and_leaves_none_for_the_next() {
    let longest = FIRST_PAGE.bytes_max();
    let mut random = Random(0);
    let mut lengths = Vec::new();
    while lengths.iter().sum::<usize>() < PAGE_BYTES_MAX {
        lengths.push(1 + random.below(longest as u64) as usize);
    }
    let fitting = lengths.len();

    lengths.extend([1, longest, 1]);
    let requests = vec![PeerRequest::Versions(FIRST_PAGE); lengths.len()];

    // The reply of the next exchange.
    lengths.push(1);

    with_peer(&lengths, |mut connection| {
        let replies = connection.exchange(&requests).expect("the peer replies");
        assert_eq!(numbers_of(replies), Vec::from_iter(0..fitting));

        let replies = connection.exchange(&requests[..1]).expect("the peer replies");
        assert_eq!(numbers_of(replies), [requests.len()]);
    });
}

/// On a slow link, writing the requests can take longer than the timeout, and only the first
/// replies show that the peer is alive. Here, the writing cannot even end unless they are read.
#[test]
fn replies_are_read_while_requests_are_still_being_written() {
    // This makes 16 MiB in each direction, which is more than the sockets buffer.
    const REQUESTS: usize = 256;
    let cursor = BucketCursor { after: Some(vec![0; KEY_BYTES_MAX].into()), ..FIRST_PAGE };
    let requests = vec![PeerRequest::Versions(cursor); REQUESTS];

    with_peer(&[KEY_BYTES_MAX; REQUESTS], |mut connection| {
        let replies = connection.exchange(&requests).expect("the peer replies");
        assert_eq!(numbers_of(replies), Vec::from_iter(0..REQUESTS));
    });
}

/// The request has stalled between the first two lines, and has moved again before the third.
#[test]
fn a_repeated_progress_line_restarts_the_timeout_in_both_modes() {
    for is_raft in [false, true] {
        let mut configuration = Configuration::default();
        configuration.raft.is_on = is_raft;
        let (mut connection, mut peer) = connect(configuration);
        let requests = [PeerRequest::Merge(Vec::new())];
        let mut replies = Replies::new(&requests);
        peer.write_all(b"+100\r\n+100\r\n+200\r\n").expect("written");

        for line in 1..=3 {
            let earlier = Instant::now() - Duration::from_secs(1);
            connection.reader.get_mut().last_progress = earlier;

            connection.read_reply_or_progress(&mut replies).expect("a progress line");

            let has_restarted = connection.reader.get_ref().last_progress > earlier;
            assert!(has_restarted, "line {line}, Raft mode: {is_raft}");
        }
    }
}

#[test]
fn a_pause_of_this_process_does_not_count_against_the_peer() {
    let (mut connection, _peer) = connect(Configuration::default());
    let socket = connection.reader.get_mut();
    let long_ago = Instant::now() - socket.timeout - Duration::from_secs(1);

    socket.last_progress = long_ago;
    socket.last_check = long_ago;
    socket.check_timeout().expect("the thread was paused");

    socket.last_progress = long_ago;
    socket.check_timeout().expect_err("the thread has been waiting for the peer");
}
