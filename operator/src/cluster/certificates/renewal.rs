//! What a Secret is to hold that has a certificate, from what it holds. Pure.
//!
//! Whoever uses the Secret takes up a change a while later, each at another time, and meanwhile has to get on with those
//! who have. So a certificate is replaced only when everybody trusts the authority behind the next one, and an authority
//! is trusted until nobody shows a certificate any more that rests on it. That a change has reached everybody is told by
//! how long the Secret has been as it is.

use jiff::{SignedDuration, Timestamp};
use pliant_crds::OperationKind;
use rcgen::Error;
use rustls::pki_types::CertificateDer;

use super::identity::Identity;
use super::subject::Subject;
use crate::cluster::schedule::{Operation, Permit, Schedule};

/// How long a Secret must have been as it is, for everybody to go by it: the kubelet brings it to the pods within two
/// minutes, and nodes look at their files every few seconds.
const SPREADING: SignedDuration = SignedDuration::from_mins(10);
/// How long the replacement of a certificate is expected to take.
const REPLACING: SignedDuration = SignedDuration::from_mins(5);

/// Where certificates come from.
pub trait Source {
    /// The authorities that everybody is to trust for it.
    fn authorities(&self) -> Vec<CertificateDer<'static>>;

    /// Whether another certificate is to take the place of the one that is shown.
    fn replaces(&self, shown: &Identity, subject: &Subject, now: Timestamp) -> bool;

    /// The certificate to show from now on.
    ///
    /// # Errors
    /// When none can be made.
    fn certificate(&self, subject: &Subject, now: Timestamp) -> Result<Identity, Error>;
}

/// What a Secret holds, as far as it can be used.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The certificate that is shown.
    pub identity: Option<Identity>,
    /// The authorities that are trusted.
    pub trusted: Vec<CertificateDer<'static>>,
    /// Since when the Secret has been so, if that is known.
    pub since: Option<Timestamp>,
}

/// What a Secret is to hold.
pub struct Renewal {
    /// The certificate to show.
    pub identity: Identity,
    /// The authorities to trust.
    pub trusted: Vec<CertificateDer<'static>>,
    /// Since when the Secret has been so.
    pub since: Timestamp,
    /// The replacement of the certificate, when it waits for a maintenance window.
    pub waits: Option<(Operation, Permit)>,
}

impl Credentials {
    /// Whether everybody goes by what the Secret holds.
    pub fn have_spread(&self, now: Timestamp) -> bool {
        self.since
            .is_some_and(|since| now.duration_since(since) >= SPREADING)
    }

    /// Whether the certificate that is shown rests on this authority.
    pub fn rest_on(&self, authority: &CertificateDer<'_>, now: Timestamp) -> bool {
        self.identity
            .as_ref()
            .is_some_and(|identity| identity.rests_on(authority, now))
    }

    /// The certificate, if those who go by this Secret take it for what it is to be.
    fn shown(&self, subject: &Subject, now: Timestamp) -> Option<&Identity> {
        let identity = self.identity.as_ref()?;
        let is_trusted = self
            .trusted
            .iter()
            .any(|authority| identity.rests_on(authority, now));
        // Clients get on with the names that it has until there is one for all. Nodes take none that lacks anything.
        let is_taken = !subject.connects || identity.lacks(subject).is_empty();
        (is_trusted && is_taken).then_some(identity)
    }
}

impl Renewal {
    /// When everybody goes by it.
    pub fn spreads(&self) -> Timestamp {
        self.since.checked_add(SPREADING).unwrap_or(Timestamp::MAX)
    }
}

/// What a Secret is to hold that holds these credentials.
///
/// # Errors
/// When no certificate can be made.
pub fn renew(
    held: &Credentials,
    subject: &Subject,
    source: &impl Source,
    schedule: &Schedule,
    now: Timestamp,
) -> Result<Renewal, Error> {
    let (identity, waits) = match held.shown(subject, now) {
        None => (source.certificate(subject, now)?, None),
        Some(shown) if !source.replaces(shown, subject, now) => (shown.clone(), None),
        Some(shown) => match waits(shown, subject, source, schedule, now) {
            Some(waits) => (shown.clone(), Some(waits)),
            None => (replace(held, shown, subject, source, now)?, None),
        },
    };
    let is_same = held.identity.as_ref() == Some(&identity);
    let is_alone = is_same && held.have_spread(now);
    let known = source.authorities();
    let needs = |authority: &&CertificateDer<'_>| {
        !known.contains(authority) && (!is_alone || identity.rests_on(authority, now))
    };
    // Those that were trusted before come first: there are readers who take one only.
    let trusted: Vec<_> = held.trusted.iter().filter(needs).chain(&known).cloned().collect();
    let since = held.since.filter(|_| is_same && held.trusted == trusted);
    Ok(Renewal {
        identity,
        trusted,
        since: since.unwrap_or(now),
        waits,
    })
}

/// The certificate that takes the place of the one that is shown, if everybody takes it: whoever trusts an authority behind
/// both does, and all do when they have trusted its authority for long enough. Else the one that is shown.
fn replace(
    held: &Credentials,
    shown: &Identity,
    subject: &Subject,
    source: &impl Source,
    now: Timestamp,
) -> Result<Identity, Error> {
    let next = source.certificate(subject, now)?;
    let have_spread = held.have_spread(now);
    let mut behind = held
        .trusted
        .iter()
        .filter(|authority| next.rests_on(authority, now));
    let is_taken = behind.any(|authority| have_spread || shown.rests_on(authority, now));
    Ok(if is_taken { next } else { shown.clone() })
}

/// The replacement of a certificate, if it is to wait. One that is about to end does not, nor one behind which no
/// authority stands any more, nor one that lacks a name by which clients want to know the database.
fn waits(
    shown: &Identity,
    subject: &Subject,
    source: &impl Source,
    schedule: &Schedule,
    now: Timestamp,
) -> Option<(Operation, Permit)> {
    let authorities = source.authorities();
    let is_backed = authorities.iter().any(|authority| shown.rests_on(authority, now));
    if shown.validity.is_ending(now) || !is_backed || !shown.lacks(subject).is_empty() {
        return None;
    }
    let (secret, until) = (&subject.secret, shown.validity.expires.strftime("%Y-%m-%d"));
    let operation = Operation {
        name: format!("{secret}-{until}"),
        work: OperationKind::CertificateRotation,
        reason: format!(
            "the certificate in the Secret {secret}, which is good until {until}, is to be replaced"
        ),
        expected: REPLACING,
    };
    let permit = schedule.permit(&operation, now);
    (permit != Permit::Now).then_some((operation, permit))
}
