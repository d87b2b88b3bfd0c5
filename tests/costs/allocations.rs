//! A `GET` allocates nothing: from the bytes in the read buffer to the bytes in the write buffer.

use kvstore::command::Command;
use kvstore::command::operation::Operation;
use kvstore::config::{Configuration, Limits};
use kvstore::node::{Batch, Node};
use kvstore::protocol::resp::Parser;
use kvstore::protocol::{Form, Reply, line};
use kvstore::server::execute::Executor;
use kvstore::server::session::Session;

#[test]
fn a_get_allocates_nothing() {
    let node = Node::new(Configuration::default());
    node.serving.open();
    node.operate(&Operation::put(b"key", &[b'v'; 1_000]), &mut Batch::default()).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let socket = std::net::TcpStream::connect(address).unwrap().into();
    let mut session = Session::new(1, address, socket, address, None);
    let (limits, mut parser, mut lines) =
        (Limits::default(), Parser::default(), line::Parser::default());
    let mut out = Vec::with_capacity(16 * 1024);
    let mut get_all = || {
        for request in
            [&b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n"[..], b"*2\r\n$3\r\nget\r\n$4\r\nmiss\r\n"]
        {
            parser.parse(request, &limits).unwrap().unwrap();
            let command = Command::parse(parser.words(request)).unwrap();
            let reply = Reply { out: &mut out, form: Form::Resp2 };
            let (node, session) = (&node, &mut session);
            Executor { node, session, reply }.execute(command).unwrap();
        }
        let command = lines.parse(b"GET key").unwrap();
        let reply = Reply { out: &mut out, form: Form::Lines };
        let (node, session) = (&node, &mut session);
        Executor { node, session, reply }.execute(command).unwrap();
    };
    // The first request makes the parsers' lists of words.
    get_all();
    let used = allocation_counter::measure(get_all);
    assert_eq!(used.count_total, 0, "{used:?}");
}

#[test]
fn a_put_of_the_same_length_allocates_nothing_and_another_once() {
    let node = Node::new(Configuration::default());
    node.serving.open();
    let mut batch = Batch::default();
    let mut put = |value: &[u8]| {
        let put = || drop(node.operate(&Operation::put(b"key", value), &mut batch).unwrap());
        allocation_counter::measure(put).count_total
    };
    put(b"value1");
    assert_eq!((put(b"value2"), put(b"a longer value")), (0, 1));
}
