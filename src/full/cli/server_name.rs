//! The ways to name a server on the command line of `client`, `export` and `bench`.
//!
//! All of these mean the same:
//!
//! ```text
//! kvstore client localhost 8080 GET k
//! kvstore client localhost:8080 GET k
//! kvstore client -h localhost -p 8080 GET k
//! kvstore client localhost GET k
//! kvstore client 8080 GET k
//! kvstore client GET k
//! ```
//!
//! `clap` assigns positional arguments by counting them, so it can only parse the first form. This
//! module rewrites the others into that form, and leaves the validation of all values to `clap`.
//!
//! ## Host or command?
//!
//! The name of a command is always a command, so `client GET 5` reads the key `5`. A machine that
//! is named `cluster` or `info` needs `-h` or `HOST:PORT`.
//!
//! ## Option or argument?
//!
//! Keys and values may begin with a hyphen, so options end at the command. But `client DEL b -n 3`
//! is meant for database 3, and must not delete `b` in database 0. So an argument that can only be
//! meant as an option is refused, unless `--` stands before the command.

use std::env;
use std::ffi::{OsStr, OsString};
use std::net::IpAddr;

use kvstore::config::{DEFAULT_HOST, DEFAULT_PORT};
use kvstore::internals::tools::{is_command_name, suggest_command_name};

use super::variables::counts_as_unset;

/// The subcommands that connect to a server.
const TOOLS: [&str; 3] = ["client", "export", "bench"];

/// What other clients call the options `-h`, `-p` and `-n`.
const FOREIGN_OPTIONS: [&str; 3] = ["--host", "--port", "--db"];

/// A command line in the form that `clap` can parse.
pub struct NormalizedArguments {
    pub args: Vec<OsString>,
    /// Whether the user has given a tool a host or a port, which may come from `KVSTORE_PORT`.
    pub names_server: bool,
}

/// Rewrites the program's arguments into `kvstore TOOL [OPTION...] -- HOST PORT [COMMAND...]`, or
/// returns what is wrong with them. The arguments of other subcommands stay as they are.
pub fn normalize_arguments(
    args: Vec<OsString>,
    parser: &clap::Command,
) -> Result<NormalizedArguments, String> {
    let unchanged = NormalizedArguments { args: args.clone(), names_server: false };
    let [program, first, rest @ ..] = args.as_slice() else { return Ok(unchanged) };

    // `clap` would print the help and report success.
    if first == "-h" && rest.len() > 1 {
        return Err("-h HOST goes after the subcommand, as in 'kvstore export -h HOST'".into());
    }

    // `clap` would suggest the subcommand with the most similar name, which does something else.
    if first == "restore" || first == "import" {
        return Err("to restore a backup, run 'kvstore client HOST:PORT < FILE'".into());
    }

    // `clap` would only say that it does not know the option.
    if first == "--demo" {
        return Err("--demo is an option of the server; run 'kvstore server --demo'".into());
    }

    let Some(tool) = parser.find_subcommand(first) else { return Ok(unchanged) };
    if !TOOLS.contains(&tool.get_name()) {
        return Ok(unchanged);
    }

    let mut normalized = ToolArguments::new(tool, rest).normalize()?;
    normalized.args.splice(..0, [program.clone(), first.clone()]);
    Ok(normalized)
}

/// Returns the value of `KVSTORE_PORT`, which may be invalid.
fn port_variable() -> Option<String> {
    let port = env::var_os("KVSTORE_PORT").filter(|port| !counts_as_unset(port))?;
    Some(port.to_string_lossy().into_owned())
}

/// The arguments of one tool, while they are being sorted into options, server and command.
struct ToolArguments<'a> {
    tool: &'a clap::Command,
    /// The arguments that have not been examined yet.
    rest: &'a [OsString],
    /// Set by `--`, after which no argument is an option.
    options_have_ended: bool,
    /// Set by `client HOST PORT`. After that, a word that is not one of the client's options is the
    /// command, even if it begins with a hyphen, and the server decides whether it is valid.
    command_may_begin: bool,
    /// The options for `clap`, with their values.
    options: Vec<OsString>,
    host: Option<OsString>,
    port: Option<OsString>,
}

impl<'a> ToolArguments<'a> {
    fn new(tool: &'a clap::Command, args: &'a [OsString]) -> Self {
        ToolArguments {
            tool,
            rest: args,
            options_have_ended: false,
            command_may_begin: false,
            options: Vec::new(),
            host: None,
            port: None,
        }
    }

    fn normalize(mut self) -> Result<NormalizedArguments, String> {
        self.read_options()?;
        if self.next_word_is_port_without_host() {
            self.read_port()?;
        } else if self.next_word_is_host() {
            let word = self.next_argument().unwrap_or_default();
            self.set_host(word)?;
            self.read_options()?;

            // Anything but a command is taken for a port, so that `clap` reports a mistyped one.
            if self.port.is_none() && !self.next_word_is_command() {
                self.check_for_mistyped_command()?;
                self.read_port()?;
            }
        }

        self.check_for_option_after_command()?;

        let names_server = self.host.is_some() || self.port.is_some() || port_variable().is_some();
        let port = match self.port.take() {
            Some(port) => port,
            None => self.default_port()?.into(),
        };

        let mut args = self.options;
        args.push("--".into());
        args.push(self.host.unwrap_or_else(|| DEFAULT_HOST.into()));
        args.push(port);
        args.extend_from_slice(self.rest);
        Ok(NormalizedArguments { args, names_server })
    }

    /// Returns the port for a command line that names none. `KVSTORE_PORT` is about the server on
    /// this machine, and says nothing about other hosts.
    fn default_port(&self) -> Result<String, String> {
        let host = self.host.as_deref().map_or(DEFAULT_HOST.into(), OsStr::to_string_lossy);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local = host == DEFAULT_HOST || ip.is_ok_and(|ip| ip.is_loopback());

        let needs_no_server =
            self.options.iter().any(|name| name == "-h" || name == "--help" || name == "--version");
        if !is_local || needs_no_server {
            return Ok(DEFAULT_PORT.to_string());
        }

        let port = port_variable().unwrap_or_else(|| DEFAULT_PORT.to_string());
        if !is_port(port.as_ref()) {
            return Err("KVSTORE_PORT (from the environment) is not a port (1 to 65535); correct \
                        it, or pass -p PORT"
                .into());
        }
        Ok(port)
    }

    /// Fails if an argument of the command can only be meant as an option. The error repeats no
    /// value, which might be a password.
    fn check_for_option_after_command(&self) -> Result<(), String> {
        if self.options_have_ended || !self.takes_command() {
            return Ok(());
        }

        for (index, word) in self.rest.iter().enumerate().skip(1) {
            let word = word.to_string_lossy();
            if let Some(option) = self.intended_option(&word, self.rest.get(index + 1)) {
                return Err(format!(
                    "{option} looks like an option, but follows the command, so nothing was sent. \
                     Put options before the command. If it is a key or a value, put -- before the \
                     command"
                ));
            }
        }
        Ok(())
    }

    /// Returns the name of the option in `word`, unless `word` may be a key or a value. A short
    /// option counts only with a value, attached or in the `next` word, so `SET flag -n` works.
    fn intended_option<'w>(&self, word: &'w str, next: Option<&OsString>) -> Option<&'w str> {
        if word.starts_with("--") {
            let name = word.split('=').next()?;
            let is_option = self.is_known_option(name) || FOREIGN_OPTIONS.contains(&name);
            return (is_option && name != "--").then_some(name);
        }

        let (name, attached) = word.split_at_checked(2)?;
        let value = if attached.is_empty() { next?.to_string_lossy() } else { attached.into() };
        let is_option = match name {
            "-n" | "-p" => value.trim_start_matches('=').parse::<u32>().is_ok(),
            // `-hdb.example` names a host, but `-hello` is more likely a word than the host `ello`.
            "-h" => attached.is_empty() || attached.contains(['=', '.', ':']),
            _ => false,
        };
        is_option.then_some(name)
    }

    /// Fails if the next word should be the port but is no number, and either that word or the host
    /// resembles a command. `clap` would report only an invalid port.
    fn check_for_mistyped_command(&self) -> Result<(), String> {
        let (Some(host), Some(port)) = (&self.host, self.rest.first()) else { return Ok(()) };
        let host = host.to_string_lossy();
        let port = port.to_string_lossy();
        if !self.takes_command() || port.parse::<u64>().is_ok() {
            return Ok(());
        }

        // Both words can resemble a command, as in `GTE key` and `dev GTE`. Upper case decides.
        let is_upper_case = |word: &str| !word.contains(char::is_lowercase);
        let suspects_port = is_upper_case(&port) && !is_upper_case(&host);
        let suggestion_for_port = suggest_command_name(port.as_bytes());

        if let Some(command) = suggest_command_name(host.as_bytes())
            && !(suspects_port && suggestion_for_port.is_some())
        {
            return Err(format!(
                "'{host}' is not a command, and no port follows it. Did you mean {command}?"
            ));
        }
        if let Some(command) = suggestion_for_port {
            return Err(format!(
                "'{port}' is neither a command nor a port. Did you mean {command}?"
            ));
        }
        Ok(())
    }

    fn next_argument(&mut self) -> Option<OsString> {
        self.rest.split_off_first().cloned()
    }

    /// Consumes the port, and the options after it.
    fn read_port(&mut self) -> Result<(), String> {
        self.port = self.next_argument();
        self.command_may_begin = self.takes_command();
        self.read_options()
    }

    /// Consumes the options up to the next word.
    fn read_options(&mut self) -> Result<(), String> {
        while let Some(arg) = self.rest.first() {
            let text = arg.to_string_lossy();
            if self.options_have_ended || !text.starts_with('-') || text == "-" {
                break;
            }
            if self.command_may_begin && !self.is_known_option(&text) {
                break;
            }
            self.next_argument();

            // With a port, a final `-h` is more likely `-h $HOST` with an empty variable.
            let is_bare_help = text == "-h" && self.rest.is_empty() && !self.has_only_port();

            if text == "--" {
                self.options_have_ended = true;
            } else if is_bare_help {
                self.options.push(arg.clone());
            } else if let Some(attached) = text.strip_prefix("-h") {
                let host =
                    self.read_value(attached).ok_or("-h needs a host; for help, pass --help")?;
                self.set_host(host)?;
            } else if let Some(attached) = text.strip_prefix("-p") {
                let port = self.read_value(attached).ok_or("-p needs a port")?;
                self.set_port(port)?;
            } else {
                self.options.push(arg.clone());
                if self.is_followed_by_value(&text) {
                    let value = self.next_argument();
                    self.options.extend(value);
                }
            }
        }
        Ok(())
    }

    /// Returns the value of a short option: the text `attached` to it, or else the next argument.
    fn read_value(&mut self, attached: &str) -> Option<OsString> {
        if !attached.is_empty() {
            return Some(attached.trim_start_matches('=').into());
        }

        let is_another_option = self.rest.first()?.as_encoded_bytes().starts_with(b"-");
        if is_another_option { None } else { self.next_argument() }
    }

    /// Returns whether `option` is one of the tool's options, and takes the next argument.
    fn is_followed_by_value(&self, option: &str) -> bool {
        self.find_option(option).is_some_and(|option| option.get_action().takes_values())
    }

    /// Returns whether `word` is an option of the tool, with or without a value attached to it.
    fn is_known_option(&self, word: &str) -> bool {
        let long_name = word.split('=').next().unwrap_or_default();
        let short_name = word.get(..2).unwrap_or_default();

        matches!(word, "--" | "-h" | "--help" | "--version")
            || self.find_option(long_name).is_some()
            || self.find_option(short_name).is_some()
    }

    fn find_option(&self, name: &str) -> Option<&'a clap::Arg> {
        self.tool.get_arguments().find(|option| {
            option.get_long().is_some_and(|long| name == format!("--{long}"))
                || option.get_short().is_some_and(|short| name == format!("-{short}"))
        })
    }

    fn has_only_port(&self) -> bool {
        self.port.is_some() && self.host.is_none()
    }

    /// Sets the host, and the port too if `word` is `HOST:PORT`.
    fn set_host(&mut self, word: OsString) -> Result<(), String> {
        if self.host.is_some() {
            return Err("the host is given twice; pass either HOST or -h HOST".into());
        }

        let Some((host, port)) = word.to_str().and_then(split_host_and_port) else {
            self.host = Some(word);
            return Ok(());
        };
        self.host = Some(host.into());
        self.set_port(port.into())
    }

    fn set_port(&mut self, port: OsString) -> Result<(), String> {
        if self.port.is_some() {
            return Err("the port is given twice; pass one of PORT, HOST:PORT and -p PORT".into());
        }
        self.port = Some(port);
        Ok(())
    }

    fn takes_command(&self) -> bool {
        self.tool.get_name() == "client"
    }

    fn next_word_is_command(&self) -> bool {
        self.rest.first().is_some_and(|word| self.is_command(word))
    }

    /// A command with its arguments in one word, such as `"GET age"`, counts too. It then gets
    /// advice about its quotes, and not an error about a host or a port.
    fn is_command(&self, word: &OsStr) -> bool {
        let name = word.as_encoded_bytes().split(|&byte| byte == b' ').next().unwrap_or_default();
        self.takes_command() && is_command_name(name)
    }

    /// Returns whether the next word names the server by its port alone, as in `client 8081 GET k`.
    /// In `client 8081 db`, the user has swapped the host and the port, and `clap` says so.
    fn next_word_is_port_without_host(&self) -> bool {
        let has_server = self.host.is_some() || self.port.is_some();
        let is_port_next = self.rest.first().is_some_and(|word| is_port(word));
        let may_host_follow = self.second_word().is_some_and(|second| !self.is_command(second));

        !has_server && is_port_next && !may_host_follow
    }

    fn next_word_is_host(&self) -> bool {
        // After `-p PORT`, even a command that only the server knows must reach it.
        let has_server = self.host.is_some() || (self.port.is_some() && self.takes_command());

        !has_server && !self.rest.is_empty() && !self.next_word_is_command()
    }

    /// Returns the word after the next one. This skips the options between the two, as in
    /// `client 8081 --timeout 3 PING`.
    fn second_word(&self) -> Option<&'a OsStr> {
        let mut args = self.rest.iter().skip(1);
        while let Some(arg) = args.next() {
            let text = arg.to_string_lossy();
            if !self.is_known_option(&text) {
                return Some(arg);
            }
            if self.is_followed_by_value(&text) {
                args.next();
            }
        }
        None
    }
}

fn is_port(word: &OsStr) -> bool {
    word.to_string_lossy().parse::<u16>().is_ok_and(|port| port > 0)
}

/// Splits `HOST:PORT`. An IPv6 address needs brackets for that, so `::1` is not split.
fn split_host_and_port(word: &str) -> Option<(&str, &str)> {
    let (host, port) = word.rsplit_once(':')?;

    let is_whole_host = !host.contains(':') || host.ends_with(']');
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    (is_whole_host && is_number).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::arguments::build_parser;

    fn normalize(line: &str) -> Result<String, String> {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let parser = build_parser();
        let tool = parser.find_subcommand(&args[0]).unwrap();

        let args = ToolArguments::new(tool, &args[1..]).normalize()?.args;
        Ok(args.join(OsStr::new(" ")).into_string().unwrap())
    }

    #[track_caller]
    fn assert_normalized(cases: &[(&str, &str)]) {
        for (line, expected) in cases {
            assert_eq!(normalize(line).as_deref(), Ok(*expected), "{line}");
        }
    }

    #[test]
    fn a_server_can_be_named_in_several_ways() {
        assert_normalized(&[
            ("client", "-- localhost 8080"),
            ("client db", "-- db 8080"),
            ("client db 7", "-- db 7"),
            ("client db:7 GET k", "-- db 7 GET k"),
            ("client db GET k", "-- db 8080 GET k"),
            ("client db -p 7 GET 5", "-- db 7 GET 5"),
            ("client -p 7 -h db GET 5", "-- db 7 GET 5"),
            ("client LPUSH list a", "-- localhost 8080 LPUSH list a"),
            ("client -p 7 JSON.GET k", "-- localhost 7 JSON.GET k"),
            ("client -h db:7", "-- db 7"),
            ("client 7", "-- localhost 7"),
            ("client 7 --raw GET 5", "--raw -- localhost 7 GET 5"),
            ("client 7 -n3 GET 5", "-n3 -- localhost 7 GET 5"),
            ("export 7 --stale", "--stale -- localhost 7"),
            ("export -hdb -p=7 --stale", "--stale -- db 7"),
            ("export -p 7 db", "-- db 7"),
        ]);
    }

    #[test]
    fn only_a_host_or_a_port_names_a_server() {
        let parser = build_parser();
        let tool = parser.find_subcommand("client").unwrap();

        for (line, expected) in
            [("-n 3 GET k", false), ("7 PING", true), ("db", true), ("-p 8080", true)]
        {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let normalized = ToolArguments::new(tool, &args).normalize().unwrap();
            assert_eq!(normalized.names_server, expected, "{line}");
        }
    }

    #[test]
    fn a_port_before_a_host_is_left_for_clap_to_refuse() {
        assert_normalized(&[
            ("client 7 db", "-- 7 db"),
            ("client 7 -n 3 db", "-n 3 -- 7 db"),
            ("export 7 ping", "-- 7 ping"),
        ]);
    }

    #[test]
    fn a_whole_command_in_one_argument_is_no_host() {
        let parser = build_parser();
        let tool = parser.find_subcommand("client").unwrap();
        let args = [OsString::from("AUTH secret")];

        let normalized = ToolArguments::new(tool, &args).normalize();

        assert_eq!(normalized.unwrap().args, ["--", "localhost", "8080", "AUTH secret"]);
    }

    #[test]
    fn an_ipv6_address_has_a_port_only_with_brackets() {
        assert_normalized(&[
            ("client ::1", "-- ::1 8080"),
            ("client ::1:7", "-- ::1:7 8080"),
            ("client [::1]", "-- [::1] 8080"),
            ("client [::1]:7", "-- [::1] 7"),
        ]);
    }

    #[test]
    fn the_name_of_a_command_is_a_command_whatever_follows() {
        assert_normalized(&[
            ("client GET 5", "-- localhost 8080 GET 5"),
            ("client PUT 1 x", "-- localhost 8080 PUT 1 x"),
            ("client --raw get 8080", "--raw -- localhost 8080 get 8080"),
            ("client cluster 7 PING", "-- localhost 8080 cluster 7 PING"),
            ("client info", "-- localhost 8080 info"),
        ]);
    }

    #[test]
    fn a_host_with_the_name_of_a_command_can_still_be_named() {
        assert_normalized(&[
            ("client -h info", "-- info 8080"),
            ("client -h cluster -p 7 PING", "-- cluster 7 PING"),
            ("client cluster:7 PING", "-- cluster 7 PING"),
            ("export info 7", "-- info 7"),
        ]);
    }

    #[test]
    fn arguments_after_the_command_stay_literal() {
        assert_normalized(&[
            ("client SET k -h", "-- localhost 8080 SET k -h"),
            ("client SET flag -n EX 10", "-- localhost 8080 SET flag -n EX 10"),
            ("client MSET t -5 -p -x -- -hello", "-- localhost 8080 MSET t -5 -p -x -- -hello"),
            ("client SET flags --verbose", "-- localhost 8080 SET flags --verbose"),
            ("client -n 3 db 7 --raw SET -p -- -n", "-n 3 --raw -- db 7 SET -p -- -n"),
            ("client --delete-prefix ping", "--delete-prefix ping -- localhost 8080"),
        ]);
    }

    #[test]
    fn an_option_after_the_command_is_refused_unless_two_hyphens_precede_the_command() {
        let parser = build_parser();
        let client = parser.find_subcommand("client").unwrap();

        let mut options = Vec::new();
        for name in client.get_arguments().filter_map(clap::Arg::get_long).chain(["help", "db"]) {
            options.extend([format!("--{name}"), format!("--{name}=3"), format!("--{name} 3")]);
        }
        let short = ["-n 3", "-n3", "-n=3", "-p 9000", "-p9000", "-h other", "-h=other", "-- -n 3"];
        options.extend(short.map(String::from));

        for option in options {
            for server in ["", " 7", " db 7", " -p 7"] {
                let line = format!("client{server} DEL b {option}");
                let error = normalize(&line).expect_err(&line);
                assert!(error.contains("follows the command"), "{line}: {error}");

                let literal = normalize(&format!("client{server} -- DEL b {option}")).unwrap();
                assert!(literal.ends_with(&format!(" DEL b {option}")), "{literal}");
            }
        }
    }

    #[test]
    fn options_may_stand_between_the_server_and_the_command() {
        assert_normalized(&[
            ("client db 7 --version", "--version -- db 7"),
            ("client db --spread 7 GET k", "--spread -- db 7 GET k"),
            ("client 7 --spread --also db:8 GET k", "--spread --also db:8 -- localhost 7 GET k"),
        ]);
    }

    #[test]
    fn an_unknown_option_after_host_and_port_is_the_command() {
        assert_normalized(&[
            ("client db 7 --unknown", "-- db 7 --unknown"),
            ("client db 7 -n3 --timeout=3 -5 -x", "-n3 --timeout=3 -- db 7 -5 -x"),
            ("client db 7 --help", "--help -- db 7"),
            ("client --unknown db 7", "--unknown -- db 7"),
            ("export db 7 --unknown", "--unknown -- db 7"),
        ]);
    }

    #[test]
    fn only_a_bare_h_asks_for_help() {
        assert_normalized(&[
            ("export -h", "-h -- localhost 8080"),
            ("export db 7 -h", "-h -- db 7"),
        ]);

        for line in ["export -h -p 7", "export -p 7 -h", "export -h --stale"] {
            assert!(normalize(line).unwrap_err().contains("-h needs a host"), "{line}");
        }
    }

    #[test]
    fn a_mistyped_command_gets_a_suggestion() {
        for line in ["client GTE a", "client gte key", "client GTE KEY", "client dev GTE k"] {
            assert!(normalize(line).unwrap_err().ends_with("Did you mean GET?"), "{line}");
        }

        assert_normalized(&[
            ("client dev", "-- dev 8080"),
            ("client dev 7", "-- dev 7"),
            ("client dev GET k", "-- dev 8080 GET k"),
            ("export dev GTE", "-- dev GTE"),
        ]);
    }

    #[test]
    fn a_server_cannot_be_named_twice() {
        for line in ["client db -h other", "client db:7 -p 8", "export db 7 -p 8"] {
            assert!(normalize(line).unwrap_err().contains("given twice"), "{line}");
        }
    }
}
