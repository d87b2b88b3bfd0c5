//! Exchanges over a real socket, with a peer whose pages of versions are as long as they may be.

use std::io::Write;
use std::net::TcpListener;
use std::thread;

use super::*;
use crate::config::KEY_BYTES_MAX;
use crate::peers::anti_entropy::version_list::BucketCursor;
use crate::peers::identity::LinkId;

const FIRST_PAGE: BucketCursor = BucketCursor { shard: 0, bucket: 0, after: None };

/// Runs `test` on a connection to a peer that replies to each request with `reply_bytes` bytes.
fn with_peer(reply_bytes: usize, test: impl FnOnce(PeerConnection)) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let handle = Arc::new(PeerHandle::new(LinkId(1), &address));
    let mut configuration = Configuration::default();
    configuration.limits.link_reply_timeout = Duration::from_secs(30);

    let connection = PeerConnection::open(&address, &handle, &configuration).expect("connected");
    let (stream, _) = listener.accept().expect("accepted");
    thread::scope(|scope| {
        scope.spawn(|| serve(&stream, reply_bytes));
        test(connection);
    });
}

/// Replies until the connection is closed, and reads nothing while a reply is being written. The
/// first reply consists of zeros, the second of ones, and so on.
fn serve(mut stream: &TcpStream, reply_bytes: usize) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    for number in (0..=u8::MAX).cycle() {
        Response::read(&mut reader)?;

        let header = format!("${reply_bytes}\r\n");
        stream.write_all(&[header.as_bytes(), &vec![number; reply_bytes], b"\r\n"].concat())?;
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

#[test]
fn an_exchange_drops_the_pages_beyond_its_limit_and_leaves_none_for_the_next() {
    let page_bytes = FIRST_PAGE.bytes_max();
    let fitting = PAGE_BYTES_MAX / page_bytes;
    let requests = vec![PeerRequest::Versions(FIRST_PAGE); fitting + 3];

    with_peer(page_bytes, |mut connection| {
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

    with_peer(KEY_BYTES_MAX, |mut connection| {
        let replies = connection.exchange(&requests).expect("the peer replies");
        assert_eq!(numbers_of(replies), Vec::from_iter(0..REQUESTS));
    });
}
