//! The faults, the servers that can have them, and the points at which they strike.

use kvstore::internals::base::Random;

use super::cases::ServerKind;
use super::checks::Tool;
use super::gateway::SeenRequest;
use crate::common::pick;

/// Something that happens to one node, the *victim*. A process that replaces the victim has only a
/// part of its keys, and none of the tool's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The victim closes its connections.
    Disconnect,
    /// The victim closes its connections, and a load balancer leads the next one to another node.
    Rebalance,
    /// The victim goes down for good.
    Crash,
    /// Another process answers on the next connection.
    Restart,
    /// Another process answers on the same connection.
    ProxySwitch,
    /// Another process answers for a while, and then the victim does again.
    Detour,
    /// A process that has evicted more keys in the past takes over.
    EarlyTakeover,
    /// A process takes over and evicts a key, after which it has evicted as many as the victim.
    EarlyTakeoverAndEviction,
    Eviction,
    /// An eviction after `CONFIG RESETSTAT`.
    EvictionAfterReset,
    /// An eviction that the first `INFO` of the next connection already includes.
    EvictionAndDisconnect,
    /// The victim becomes a replica, and discards the tool's writes.
    Demotion,
    /// After a demotion, the victim becomes a master again.
    DemotionAndPromotion,
    /// A replica without the tool's writes is promoted, and the victim has not been told yet.
    SentinelFailover,
    /// The victim becomes a replica of a node that has all of its writes.
    PlannedFailover,
    /// A replica loses its master, and some of its keys.
    LinkLoss,
    /// A replica completes its copy only after the scan.
    LateSync,
    /// The victim refuses this command whenever it has a certain argument.
    Refusal(&'static str),
    /// The victim closes each connection that asks for a page of more than a few keys.
    ReplyLimit,
    /// The victim has no leader for one `SET`, and then for some of those that are sent again. The
    /// restore has further addresses, and writes each key twice, so the order matters.
    RepeatedRefusals,
    /// The victim redirects the `SET` of one key to itself.
    RedirectLoop,
    /// Another client overwrites and deletes keys while they are being read.
    Writer,
    /// Slots move to the first master.
    Reshard,
    /// Slots move to the first master, and return after the scan.
    ReshardAndReturn,
    /// Slots begin to move to the first master, and the run ends before they have moved.
    Migration,
    /// Slots move to a master that the slot map does not list yet.
    StaleSlotMap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timing {
    AtStart,
    /// Before the first `SELECT`. A takeover during a batch would leave that batch in doubt.
    BeforeFirstBatch,
    /// Before a `SCAN`, an `EXPORT`, or the `EXISTS` with which a restore begins a batch. At other
    /// points, the tool would get an error reply, and fail even if its final checks were broken.
    BeforeAnyBatch,
    BeforeAnyRequest,
    BeforeFinalChecks,
}

impl Timing {
    pub fn is_random(self) -> bool {
        matches!(self, Timing::BeforeAnyBatch | Timing::BeforeAnyRequest)
    }
}

/// A fault and its victim, before the exact point has been chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scenario {
    pub fault: Fault,
    pub timing: Timing,
    pub victim: usize,
}

/// Returns the scenarios in which `tool` is run on `server`.
pub fn list_scenarios(tool: Tool, server: ServerKind) -> Vec<Scenario> {
    let mut scenarios = Vec::new();
    for (fault, timing) in list_faults(tool, server) {
        // A fault of master 0 is like that of a single server. The other masters each get a turn,
        // because a tool might check only the first or only the last of them.
        let victims: &[usize] = match server {
            // A real master takes seconds to restart.
            ServerKind::RealCluster => &[1],
            ServerKind::ValkeyCluster | ServerKind::RedisCluster => &[1, 2],
            _ => &[0],
        };
        for &victim in victims {
            scenarios.push(Scenario { fault, timing, victim });
        }
    }
    scenarios
}

fn list_faults(tool: Tool, server: ServerKind) -> Vec<(Fault, Timing)> {
    use Fault::*;
    use Timing::*;

    let anywhere = match server {
        ServerKind::Store => vec![Disconnect, Crash, Restart, ProxySwitch],
        ServerKind::StoreWithoutExport => Vec::new(),
        ServerKind::Redis => vec![Disconnect, Restart, ProxySwitch, DemotionAndPromotion, Writer],
        ServerKind::Cache => vec![Eviction, EvictionAfterReset, EvictionAndDisconnect, Writer],
        ServerKind::WithoutTransactions => vec![Writer],
        ServerKind::Replica => vec![LinkLoss],
        ServerKind::Anonymous => vec![Restart],
        ServerKind::ValkeyCluster => vec![Disconnect, Crash, Restart, Eviction, RedirectLoop],
        ServerKind::RedisCluster => vec![ProxySwitch],
        ServerKind::BalancedCluster => vec![Rebalance],
        ServerKind::RealCluster => vec![Disconnect, Crash],
        ServerKind::StoreAfterPartition => Vec::new(),
    };
    let refused_commands: &[&str] = match server {
        ServerKind::Store if tool == Tool::Export => &["EXPORT"],
        ServerKind::Store => &["SELECT", "SCAN", "SET", "DEL"],
        ServerKind::Redis => &["SELECT", "SCAN", "TIME", "GET", "PTTL", "SET", "DEL"],
        ServerKind::WithoutTransactions => &["TIME", "GET", "PTTL"],
        ServerKind::Cache => &["STRLEN", "EXISTS"],
        ServerKind::ValkeyCluster => &["SELECT", "SCAN", "SET", "DEL"],
        _ => &[],
    };

    let mut faults = list_faults_with_special_timing(server);
    faults.extend(anywhere.into_iter().map(|fault| (fault, BeforeAnyRequest)));
    faults.extend(refused_commands.iter().map(|&command| (Refusal(command), BeforeAnyRequest)));
    faults.retain(|(fault, _timing)| fault.applies_to(tool));
    faults
}

fn list_faults_with_special_timing(server: ServerKind) -> Vec<(Fault, Timing)> {
    use Fault::*;
    use Timing::*;

    match server {
        ServerKind::Store => vec![
            (Detour, BeforeAnyBatch),
            (EarlyTakeover, BeforeFirstBatch),
            (RepeatedRefusals, BeforeAnyRequest),
        ],
        ServerKind::Redis => vec![
            (Detour, BeforeAnyBatch),
            (ReplyLimit, BeforeAnyBatch),
            (RepeatedRefusals, BeforeAnyRequest),
            (Crash, BeforeFinalChecks),
            (Restart, BeforeFinalChecks),
            (Demotion, BeforeFinalChecks),
            (SentinelFailover, BeforeFinalChecks),
            (PlannedFailover, BeforeFinalChecks),
        ],
        ServerKind::Cache => {
            vec![(EarlyTakeover, BeforeFirstBatch), (EarlyTakeoverAndEviction, BeforeFirstBatch)]
        }
        ServerKind::Replica => vec![(LateSync, AtStart)],
        ServerKind::Anonymous => vec![(Detour, BeforeAnyBatch)],
        ServerKind::ValkeyCluster => vec![
            (Crash, AtStart),
            (Crash, BeforeFinalChecks),
            (Demotion, BeforeFinalChecks),
            (Reshard, BeforeAnyBatch),
            (ReshardAndReturn, BeforeAnyBatch),
            (Migration, AtStart),
            (Migration, BeforeAnyBatch),
            (StaleSlotMap, AtStart),
        ],
        ServerKind::RedisCluster => vec![(Restart, BeforeFinalChecks)],
        ServerKind::RealCluster => vec![(Restart, BeforeFinalChecks), (Reshard, BeforeAnyBatch)],
        _ => Vec::new(),
    }
}

impl Fault {
    fn applies_to(self, tool: Tool) -> bool {
        use Fault::*;

        match self {
            Refusal("GET" | "PTTL" | "STRLEN") | Writer => tool == Tool::Export,
            Refusal("SET" | "EXISTS") | RedirectLoop | RepeatedRefusals => tool == Tool::Restore,
            EarlyTakeover | EarlyTakeoverAndEviction => tool == Tool::Restore,
            Refusal("DEL") => tool == Tool::DeletePrefix,
            Refusal("SCAN") | ReplyLimit => tool != Tool::Restore,
            Refusal(_) => tool != Tool::DeletePrefix,
            Eviction | EvictionAfterReset | EvictionAndDisconnect => tool != Tool::DeletePrefix,
            Demotion | DemotionAndPromotion | SentinelFailover | PlannedFailover => {
                tool != Tool::Export
            }
            LinkLoss | LateSync => tool == Tool::Export,
            _ => true,
        }
    }

    /// Returns whether the tool must succeed despite this fault.
    pub fn is_tolerated(self, tool: Tool, server: ServerKind) -> bool {
        use Fault::*;

        match self {
            // A node forgets an export together with its connection.
            Disconnect => tool != Tool::Export || server != ServerKind::Store,
            EarlyTakeover | PlannedFailover | Refusal("STRLEN" | "EXISTS") => true,
            ReplyLimit | RepeatedRefusals => true,
            Reshard | ReshardAndReturn | Migration | StaleSlotMap => tool == Tool::Restore,
            Writer => server != ServerKind::WithoutTransactions,
            _ => false,
        }
    }

    /// Returns whether the tool's work can be incomplete after this fault.
    pub fn can_cost_keys(self, tool: Tool, server: ServerKind) -> bool {
        // A restore still finds each key's master through the other node's redirects.
        let is_redirected = self == Fault::Rebalance && tool == Tool::Restore;
        !is_redirected && !self.is_tolerated(tool, server)
    }

    /// Returns a part of the message that the tool must print if it fails because of this fault.
    pub fn expected_message(self, tool: Tool, server: ServerKind) -> &'static str {
        use Fault::*;

        match self {
            // Either the new connection has no export, or it has begun one at another node.
            Disconnect | Restart | ProxySwitch | Detour
                if tool == Tool::Export && server == ServerKind::Store =>
            {
                " again"
            }
            Restart | ProxySwitch | Detour if tool == Tool::Restore => "restarted or replaced",
            Restart | ProxySwitch | Detour => "a new connection led to another node: try again",
            Eviction | EvictionAfterReset | EvictionAndDisconnect => "the server evicted",
            EarlyTakeoverAndEviction => "the server evicted",
            Demotion | DemotionAndPromotion => "a replica took over",
            SentinelFailover => "has lost a replica",
            LinkLoss | LateSync => "this replica is not in sync",
            // Without a transaction, a value that is refused only once seems to have changed.
            Refusal(command) if command != "GET" => "refused by the test",
            RedirectLoop => "keep redirecting",
            Writer => "the value changed while it was being read",
            Reshard | ReshardAndReturn | Migration => "slots are migrating",
            StaleSlotMap => "slots that no master serves",
            Crash if tool == Tool::Export => "the export is incomplete",
            _ => "Error: ",
        }
    }

    /// Returns whether the servers may lose keys that the tool has never touched.
    pub fn drops_keys(self) -> bool {
        use Fault::*;

        let is_takeover = matches!(self, EarlyTakeover | EarlyTakeoverAndEviction);
        let replaces_process = matches!(self, Crash | Restart | ProxySwitch | Detour);
        let replaces_data = matches!(self, Demotion | DemotionAndPromotion | SentinelFailover);
        is_takeover || replaces_process || replaces_data || self.is_eviction()
    }

    pub fn is_eviction(self) -> bool {
        matches!(self, Fault::Eviction | Fault::EvictionAfterReset | Fault::EvictionAndDisconnect)
    }

    pub fn closes_connections(self) -> bool {
        use Fault::*;

        let is_takeover = matches!(self, EarlyTakeover | EarlyTakeoverAndEviction);
        let is_disconnect = matches!(self, Disconnect | EvictionAndDisconnect | Rebalance);
        is_takeover || is_disconnect || matches!(self, Crash | Restart | Detour)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct FaultPlan {
    pub fault: Fault,
    pub victim: usize,
    pub point: Point,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    AtStart,
    /// Before the request with this index, among all requests of the run.
    BeforeRequest(usize),
    BeforeFinalChecks,
}

impl FaultPlan {
    /// Chooses a point among the `requests` of a run without a fault. Returns `None` if the victim
    /// has got no suitable request.
    pub fn choose(
        scenario: Scenario,
        requests: &[SeenRequest],
        random: &mut Random,
    ) -> Option<FaultPlan> {
        let Scenario { fault, timing, victim } = scenario;

        let mut candidates = Vec::new();
        for (index, request) in requests.iter().enumerate() {
            let is_suitable = match fault {
                Fault::Refusal(command) => request.command == command,
                Fault::RedirectLoop | Fault::RepeatedRefusals => request.command == "SET",
                _ if timing == Timing::BeforeFirstBatch => request.command == "SELECT",
                _ if timing == Timing::BeforeAnyRequest => request.is_about_keys(),
                _ => matches!(&*request.command, "SCAN" | "EXPORT" | "EXISTS"),
            };
            if is_suitable && request.node == victim {
                candidates.push(index);
            }
        }

        let point = match timing {
            Timing::AtStart => Point::AtStart,
            Timing::BeforeFinalChecks => Point::BeforeFinalChecks,
            _ if candidates.is_empty() => return None,
            Timing::BeforeFirstBatch => Point::BeforeRequest(candidates[0]),
            _ => Point::BeforeRequest(pick(random, &candidates)),
        };
        Some(FaultPlan { fault, victim, point })
    }
}
