//! Requests with several keys, for testing that a guard looks at all of them.
//!
//! A node refuses to read a key that is in doubt. If its test sent only `MGET key other`, it would
//! pass although the node checked nothing but the first key. So these requests have the key under
//! test in each position, in each command that takes several keys, and in each step of a
//! transaction or a script. The commands come from the server's table, so a new one is covered.

use kvstore::internals::command::TABLE;

/// The keys that stand beside the key under test. The guard must have no reason to refuse them.
pub const OTHER_KEYS: [&str; 2] = ["other1", "other2"];

/// How the commands of a request are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestForm {
    Alone,
    Transaction,
    Script,
}

/// A request that names the key under test once.
#[derive(Debug)]
pub struct KeyRequest {
    /// The command that the request applies to all of its keys.
    pub command: &'static str,
    pub form: RequestForm,
    /// The request, in the notation of transcripts.
    pub text: String,
}

/// Returns the requests that name `key` among [`OTHER_KEYS`]. Those that take values give `value`
/// to each of their three keys.
pub fn requests_with_key(key: &str, value: &str) -> Vec<KeyRequest> {
    let mut requests = Vec::new();

    for spec in TABLE.iter().filter(|spec| spec.keys.last != spec.keys.first) {
        let key_count = if spec.keys.last < 0 { 3 } else { spec.keys.last as usize };
        for keys in place_key(key, key_count) {
            let mut args = vec![spec.name];
            for key in keys {
                args.push(key);
                if spec.keys.step == 2 {
                    args.push(value);
                }
            }

            let text = args.join(" ");
            requests.push(KeyRequest { command: spec.name, form: RequestForm::Alone, text });
            requests.extend(send_atomically(spec.name, &[args]));
        }
    }

    // A read, a blind write, a write that reads, and a read-modify-write, with one key each.
    let steps = [("GET", None), ("SET", Some(value)), ("DEL", None), ("APPEND", Some(value))];
    for (command, value) in steps {
        for keys in place_key(key, 3) {
            let commands: Vec<Vec<&str>> =
                keys.iter().map(|&key| [command, key].into_iter().chain(value).collect()).collect();
            requests.extend(send_atomically(command, &commands));
        }
    }
    requests
}

/// Returns a list of `key_count` keys for each position that `key` can have in it.
fn place_key(key: &str, key_count: usize) -> Vec<Vec<&str>> {
    let mut lists = Vec::new();
    for position in 0..key_count {
        let mut keys = OTHER_KEYS[..key_count - 1].to_vec();
        keys.insert(position, key);
        lists.push(keys);
    }
    lists
}

/// Returns a transaction and a script that execute `commands`, as far as those allow `command`,
/// which is the name of each.
fn send_atomically(command: &'static str, commands: &[Vec<&str>]) -> Vec<KeyRequest> {
    let mut requests = Vec::new();
    let lines: Vec<String> = commands.iter().map(|args| args.join(" ")).collect();

    if !matches!(command, "WATCH" | "RENAME") {
        let text = format!("MULTI; {}; EXEC", lines.join("; "));
        requests.push(KeyRequest { command, form: RequestForm::Transaction, text });
    }

    // The words go into `ARGV`, because the source of a script has no room for the longest keys.
    if command != "WATCH" {
        let mut script = String::new();
        let mut first = 1;
        for args in commands {
            let last = first + args.len() - 1;
            script += &format!("redis.call(unpack(ARGV, {first}, {last})), ");
            first = last + 1;
        }
        let text = format!("EVAL 'return {{{script}}}' 0 {}", lines.join(" "));
        requests.push(KeyRequest { command, form: RequestForm::Script, text });
    }
    requests
}
