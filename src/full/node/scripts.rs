//! How a node reaches its interpreter for Lua scripts.
//!
//! The interpreter keeps a cache of the scripts that this node's clients have sent, so the node
//! owns it. But a script calls the node to read and write, which puts [`crate::lua`] in a higher
//! tier. So the node knows its interpreter only by this trait, as it knows its replication mode.

use super::{ConnectionState, Node};
use crate::base::error::Result;
use crate::command::Args;
use crate::command::operation::OpResult;
use crate::protocol::ReplyEncoder;
use crate::protocol::script::{ScriptCall, ScriptResult, WatchAndGet};

/// Runs scripts against a node.
pub(crate) trait ScriptInterpreter: Send + Sync {
    /// Executes `EVAL` or `EVALSHA`, and writes its reply.
    fn execute_eval(
        &self,
        args: Args,
        node: &Node,
        state: &mut ConnectionState,
        reply: &mut ReplyEncoder,
    ) -> Result<()>;

    /// Executes `SCRIPT LOAD`, `SCRIPT EXISTS` or `SCRIPT FLUSH`.
    fn execute_script_subcommand(&self, args: Args) -> Result<OpResult>;

    /// Runs a follower's script once on the leader, which then commits it.
    ///
    /// Returns `None` if this node refuses the script or its writes. The follower then runs the
    /// script again, and words the error if it refuses too.
    fn run_for_follower(
        &self,
        node: &Node,
        call: &ScriptCall,
        watch_and_get: &mut WatchAndGet,
    ) -> Option<ScriptResult>;
}
