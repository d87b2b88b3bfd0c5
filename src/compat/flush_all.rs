//! The old interface in which an operation or a record with the empty key stands for `FLUSHALL`.
//!
//! The node refuses a write to the empty key, and has [`Mutation::FlushAll`] for a flush. So these
//! methods cannot simply forward to their replacements: they first translate [`Operation::FLUSH`].
//! Any other operation on the empty key is passed on unchanged, so it never causes a flush.

use super::operation::Answer;
use super::replicator::Answers;
use super::traits::{Context, DataSession, WriteRequest};
use crate::base::error::Result;
use crate::command::operation::{Action, Mutation, Operation, ResultKind};
use crate::node::transaction::Watched;
use crate::node::transaction::WatchedKey;
use crate::node::{Batch, Node};
use crate::store::KeyValueStore;
use crate::store::record::Record;
use crate::store::version::Version;

#[doc(hidden)]
impl Operation<'_> {
    #[deprecated(since = "0.4.0", note = "use `Mutation::FlushAll`")]
    pub const FLUSH: Operation<'static> =
        Operation { key: &[], action: Action::Delete { only: None, answer: ResultKind::OkOrNull } };
}

fn to_mutation<'a>(operation: &Operation<'a>) -> Mutation<'a> {
    if *operation == Operation::FLUSH { Mutation::FlushAll } else { Mutation::Key(*operation) }
}

pub(super) fn to_mutations<'a>(operations: &[Operation<'a>]) -> Vec<Mutation<'a>> {
    operations.iter().map(to_mutation).collect()
}

#[doc(hidden)]
impl Node {
    #[deprecated(since = "0.4.0", note = "renamed to `execute`")]
    pub fn operate(&self, operation: &Operation, batch: &mut Batch) -> Result<Answer> {
        if *operation != Operation::FLUSH {
            return self.execute(operation, batch).map(Answer::from);
        }

        let wants_answers = false;
        self.execute_many(&[Mutation::FlushAll], wants_answers, batch)?;
        Ok(Answer::Done)
    }

    #[deprecated(since = "0.4.0", note = "use `execute_many`")]
    pub fn operate_all(
        &self,
        operations: &[Operation],
        wants_answers: bool,
        batch: &mut Batch,
    ) -> Result<Vec<Answer>> {
        let results = self.execute_many(&to_mutations(operations), wants_answers, batch)?;
        Ok(Answer::from_results(results))
    }

    #[deprecated(since = "0.4.0", note = "renamed to `execute_if_version`")]
    pub fn operate_if(
        &self,
        version: Option<Version>,
        operation: &Operation,
        batch: &mut Batch,
    ) -> Result<bool> {
        self.execute_if_unchanged(operation.key, version, to_mutation(operation), batch)
    }

    #[deprecated(since = "0.4.0", note = "use `execute_watched`")]
    pub fn transact_for(
        &self,
        watched: &Watched,
        operations: &[Operation],
        batch: &mut Batch,
    ) -> Result<Answers> {
        let results = self.execute_watched(watched, &to_mutations(operations), batch)?;
        Ok(results.map(Answer::from_results))
    }
}

#[deprecated(since = "0.4.0", note = "use `WriteRequest`")]
#[derive(Clone, Copy, Debug)]
pub struct ChangeRequest<'a> {
    pub operations: &'a [Operation<'a>],
    pub watched: Option<&'a [WatchedKey]>,
    pub wants_answers: bool,
}

/// The body of the deprecated `DataSession::change`.
pub(crate) fn change(
    session: &mut (impl DataSession + ?Sized),
    context: &mut Context,
    operation: &Operation,
) -> Result<Answer> {
    if *operation != Operation::FLUSH {
        return session.write(context, operation).map(Answer::from);
    }

    let mutations = &[Mutation::FlushAll];
    let request = WriteRequest { mutations, watched: None, wants_answers: false };
    session.write_many(context, &request)?;
    Ok(Answer::Done)
}

/// The body of the deprecated `DataSession::change_all`.
pub(crate) fn change_all(
    session: &mut (impl DataSession + ?Sized),
    context: &mut Context,
    request: &ChangeRequest,
) -> Result<Answers> {
    let ChangeRequest { operations, watched, wants_answers } = *request;
    let mutations = &to_mutations(operations);
    let request = WriteRequest { mutations, watched, wants_answers };
    let results = session.write_many(context, &request)?;
    Ok(results.map(Answer::from_results))
}

#[doc(hidden)]
impl KeyValueStore {
    #[deprecated(since = "0.4.0", note = "use `apply_record`, or `remove_before` for a flush")]
    pub fn apply(&self, record: &Record) {
        if record.key.is_empty() {
            self.remove_before(record.version);
        } else {
            self.apply_record(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Configuration;

    const PUT_A: Operation = Operation::put(b"a", b"1");
    const PUT_B: Operation = Operation::put(b"b", b"2");

    fn serving_node() -> Node {
        let node = Node::new(Configuration::default());
        node.serving.open();
        node
    }

    #[test]
    fn the_old_flush_operation_removes_every_key() {
        let node = serving_node();
        let mut batch = Batch::default();

        node.operate(&PUT_A, &mut batch).expect("stored");
        assert_eq!(node.operate(&Operation::FLUSH, &mut batch).expect("flushed"), Answer::Done);
        assert_eq!(node.size().keys, 0);

        node.operate(&PUT_A, &mut batch).expect("stored");
        assert!(node.operate_if(None, &Operation::FLUSH, &mut batch).expect("flushed"));
        assert_eq!(node.size().keys, 0);
    }

    #[test]
    fn the_old_flush_operation_keeps_its_order_among_other_operations() {
        let node = serving_node();
        let mut batch = Batch::default();
        let operations = [PUT_A, Operation::FLUSH, PUT_B];

        node.operate_all(&operations, false, &mut batch).expect("executed");
        assert_eq!(node.keys(b"*", &mut batch).expect("listed"), [Box::from(&b"b"[..])]);

        node.transact_for(&Watched::default(), &operations, &mut batch).expect("executed");
        assert_eq!(node.keys(b"*", &mut batch).expect("listed"), [Box::from(&b"b"[..])]);
    }

    #[test]
    fn any_other_write_to_the_empty_key_is_refused() {
        let node = serving_node();
        let mut batch = Batch::default();
        node.operate(&PUT_A, &mut batch).expect("stored");

        assert!(node.operate(&Operation::put(b"", b"1"), &mut batch).is_err());
        assert!(node.operate_all(&[Operation::delete(b"")], false, &mut batch).is_err());
        assert!(node.execute(&Operation::FLUSH, &mut batch).is_err());
        assert_eq!(node.size().keys, 1);
    }
}
