//! Decides whether a request is for a leader, and for which shard.

use std::borrow::Cow;

use pliantdb_core::{ChangeAction, Consistency, Request, RequestId};

/// Why a request is best sent to a particular node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only a leader executes it.
    Write,
    /// It reads the current state of one document or key, or calls an endpoint that reads. It goes to one of the readers of a
    /// shard with read replicas. Otherwise it goes to a leader only in a sharded database, where other nodes may lack the shard.
    PointRead,
    /// It reads the current state of more, so it goes to a reader of the first shard, if that has any.
    Scan,
}

impl Access {
    /// Returns `None` if any node is as good as another.
    pub(crate) fn of(request: &Request, consistency: Consistency) -> Option<Self> {
        if request.is_write() || matches!(request, Request::Call { .. } | Request::DeleteMatching(_)) {
            return Some(Self::Write);
        }
        let is_point_read = match request {
            Request::Get { ids, .. } => ids.len() == 1,
            request => matches!(request, Request::GetKey { .. }),
        };
        Self::of_read(consistency).map(|point_read| if is_point_read { point_read } else { Self::Scan })
    }

    /// Weaker reads must keep working while the leader is unreachable.
    pub(crate) fn of_read(consistency: Consistency) -> Option<Self> {
        matches!(consistency, Consistency::Linearizable | Consistency::Quorum).then_some(Self::PointRead)
    }
}

/// The shard key of a request's first document or key, if it has one.
pub(crate) fn shard_key(request: &Request, request_id: Option<RequestId>) -> Option<Cow<'_, [u8]>> {
    let id = match request {
        Request::Get { ids, .. } => ids.first()?,
        Request::Transact(changes) => match &changes.first()?.action {
            ChangeAction::Insert { id: None, .. } => {
                return Some(request_id?.document_id(0).as_str().as_bytes().to_vec().into());
            }
            ChangeAction::Insert { id: Some(id), .. }
            | ChangeAction::Put { id, .. }
            | ChangeAction::Delete { id, .. }
            | ChangeAction::Check { id, .. } => id,
        },
        Request::GetKey { namespace, key } | Request::ChangeKey { namespace, key, .. } => {
            return Some(
                [namespace.as_str().as_bytes(), &[0], key.as_str().as_bytes()]
                    .concat()
                    .into(),
            );
        }
        _ => return None,
    };
    Some(id.as_str().as_bytes().into())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pliantdb_core::{Body, Change};

    use super::*;

    fn get(ids: &[&str]) -> Request {
        Request::Get {
            collection: "items".parse().unwrap(),
            ids: ids.iter().map(|id| id.parse().unwrap()).collect(),
        }
    }

    fn get_key() -> Request {
        Request::GetKey {
            namespace: "n".parse().unwrap(),
            key: "k".parse().unwrap(),
        }
    }

    fn insert(ids: &[Option<&str>]) -> Request {
        let change = |id: &Option<&str>| Change {
            collection: "items".parse().unwrap(),
            action: ChangeAction::Insert {
                id: id.map(|id| id.parse().unwrap()),
                body: Body::of(&1).unwrap(),
            },
        };
        Request::Transact(ids.iter().map(change).collect())
    }

    fn call() -> Request {
        Request::Call {
            api: "greet".parse().unwrap(),
            body: Body::of(&1).unwrap(),
        }
    }

    #[test]
    fn writes_and_current_point_reads_are_for_a_leader() {
        let (current, stale) = (
            Consistency::Linearizable,
            Consistency::Within(Duration::from_secs(1)),
        );
        assert_eq!(Access::of(&insert(&[None]), stale), Some(Access::Write));
        assert_eq!(Access::of(&call(), current), Some(Access::Write));
        assert_eq!(Access::of(&get(&["a"]), current), Some(Access::PointRead));
        assert_eq!(
            Access::of(&get_key(), Consistency::Quorum),
            Some(Access::PointRead)
        );
        assert_eq!(Access::of(&get(&["a"]), stale), None);
        assert_eq!(Access::of(&get(&["a", "b"]), current), Some(Access::Scan));
    }

    #[test]
    fn shard_key_is_the_first_document_or_the_namespaced_key() {
        let key = |request| shard_key(&request, None).map(Cow::into_owned);
        assert_eq!(key(get(&["a"])).unwrap(), b"a");
        assert_eq!(key(insert(&[Some("b"), Some("a")])).unwrap(), b"b");
        assert_eq!(key(get_key()).unwrap(), b"n\0k");
        assert_eq!(key(insert(&[])), None);
        assert_eq!(key(call()), None);
    }

    #[test]
    fn shard_key_of_a_generated_id_follows_from_the_request_id() {
        let (request, id) = (insert(&[None, Some("a")]), RequestId::new(5, 1));
        assert_eq!(
            shard_key(&request, Some(id)).unwrap(),
            id.document_id(0).as_str().as_bytes()
        );
        assert_eq!(shard_key(&request, None), None);
    }
}
