//! Certificate revocation lists (CRLs).
//!
//! OpenSSL's own check is not used: it reads CRLs only together with the trust store, and rejects every certificate once
//! a CRL is past its next update.

use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use openssl::asn1::Asn1TimeRef;
use openssl::pkey::{PKey, Public};
use openssl::x509::{CrlStatus, X509, X509Crl, X509Ref, X509StoreContextRef, X509VerifyResult};
use ottla_base::properties;

use super::context::subject;
use super::settings::{CRL_LOCATION, Source};
use super::store::{DER_SEQUENCE, is_past, read_file};
use super::{der, name, pem};
use crate::SettingsError;

const DER_EXTENSIONS: u8 = 0xa0;
const DELTA_CRL_INDICATOR: &str = "2.5.29.27";

/// The values are OpenSSL's `X509_V_ERR_*` codes, which select the message and the TLS alert.
#[derive(Clone, Copy)]
enum Rejection {
    NoCrl = 3,
    Revoked = 23,
}

pub struct Crl {
    list: X509Crl,
    /// The key that has verified the signature. This spares handshakes from hashing a large list.
    signer: OnceLock<PKey<Public>>,
}

impl Crl {
    fn names_issuer_of(&self, certificate: &X509Ref) -> bool {
        let order = self.list.issuer_name().try_cmp(certificate.issuer_name());
        order.is_ok_and(|order| order.is_eq())
    }

    fn is_from(&self, authority: &X509Ref) -> bool {
        let order = self.list.issuer_name().try_cmp(authority.subject_name());
        let key = authority.public_key().ok();
        let Some(key) = key.filter(|_| order.is_ok_and(|order| order.is_eq())) else {
            return false;
        };
        if self.signer.get().is_none() && self.list.verify(&key).unwrap_or(false) {
            let _ = self.signer.set(key.clone());
        }
        let is_signer = self.signer.get().is_some_and(|own| own.public_eq(&key));
        super::clear_errors();
        is_signer
    }

    fn revokes(&self, certificate: &X509Ref) -> bool {
        let status = self.list.get_by_serial(certificate.serial_number());
        matches!(status, CrlStatus::Revoked(_))
    }

    pub fn next_update(&self) -> Option<&Asn1TimeRef> {
        self.list.next_update()
    }
}

/// The CRLs of one file. They are reloaded apart from the stores, so that an unusable store delays no revocation.
pub struct Crls {
    source: Source,
    lists: Mutex<Vec<Arc<Crl>>>,
}

impl Crls {
    pub fn load(path: &Path) -> Result<Crls, SettingsError> {
        let source = Source::File {
            key: CRL_LOCATION,
            path: path.to_owned(),
        };
        let lists = read(path).map_err(|cause| source.error(cause))?;
        Ok(Crls {
            source,
            lists: Mutex::new(lists),
        })
    }

    pub fn current(&self) -> Vec<Arc<Crl>> {
        let lists = self.lists.lock();
        lists.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// One of `authorities` that has lost its CRL keeps the previous one, or all its certificates would be rejected.
    /// That is an error, but the other lists are replaced.
    pub fn reload<'a>(
        &self,
        path: &Path,
        authorities: impl Iterator<Item = &'a X509>,
    ) -> Result<(), SettingsError> {
        let mut lists = read(path).map_err(|cause| self.source.error(cause))?;
        let (previous, mut outcome) = (self.current(), Ok(()));
        for authority in authorities {
            let is_own = |crl: &&Arc<Crl>| crl.is_from(authority);
            if !lists.iter().any(|crl| is_own(&crl)) && previous.iter().any(|crl| is_own(&crl)) {
                lists.extend(previous.iter().filter(is_own).cloned());
                outcome = Err(self.source.error(format_args!(
                    "it no longer has a CRL signed by {}, which is still trusted",
                    subject(authority)
                )));
            }
        }
        *self.lists.lock().unwrap_or_else(PoisonError::into_inner) = lists;
        outcome
    }

    /// Describes the first list that is past its next update.
    pub fn stale(&self) -> Option<SettingsError> {
        self.current().iter().find_map(|crl| {
            let due = crl.next_update().filter(|due| is_past(due))?;
            let issuer = name::rfc2253(crl.list.issuer_name()).unwrap_or_default();
            Some(self.source.error(format_args!(
                "the CRL of {issuer} was due for an update on {due}. It stays in force, but lacks later revocations"
            )))
        })
    }

    /// OpenSSL's verify callback for a chain that has passed its checks so far. `trusted` is the trust store.
    pub fn verify(&self, verification: &mut X509StoreContextRef, trusted: &[X509]) -> bool {
        if verification.error_depth() > 0 {
            return true;
        }
        let Some(chain) = verification.chain() else {
            return false;
        };
        let Err(rejection) = self.check(&Vec::from_iter(chain), trusted) else {
            return true;
        };
        #[allow(unsafe_code, reason = "the binding has no constants for these codes")]
        // SAFETY: OpenSSL defines both codes.
        verification.set_error(unsafe { X509VerifyResult::from_raw(rejection as i32) });
        false
    }

    /// The leaf's CA must have a CRL. Certificates further up are checked if their CA has one.
    fn check(&self, chain: &[&X509Ref], trusted: &[X509]) -> Result<(), Rejection> {
        let lists = self.current();
        for (depth, certificate) in chain.iter().enumerate() {
            // The chain ends at a trust anchor, whose issuer may be in the trust store too.
            let issuer = chain.get(depth + 1).copied().or_else(|| {
                let mut anchors = trusted.iter().map(|anchor| &**anchor);
                anchors.find(|anchor| anchor.issued(certificate) == X509VerifyResult::OK)
            });
            let own = lists.iter().filter(|crl| match issuer {
                Some(issuer) => crl.is_from(issuer),
                None => crl.names_issuer_of(certificate),
            });
            let own = Vec::from_iter(own);
            if own.iter().any(|crl| crl.revokes(certificate)) {
                return Err(Rejection::Revoked);
            }
            if own.is_empty() && depth == 0 && chain.len() > 1 {
                return Err(Rejection::NoCrl);
            }
        }
        Ok(())
    }
}

fn read(path: &Path) -> Result<Vec<Arc<Crl>>, String> {
    let lists = read_file(path).and_then(|bytes| parse(&bytes));
    super::clear_errors();
    lists
}

/// One or more CRLs, in PEM or DER.
pub fn parse(bytes: &[u8]) -> Result<Vec<Arc<Crl>>, String> {
    let text = properties::decode(bytes).unwrap_or_default();
    let encoded = if text.contains(pem::BEGIN) {
        pem::crls(&text)?
    } else if bytes.first() == Some(&DER_SEQUENCE) {
        let elements = der::elements(bytes).ok_or("the DER data is incomplete or corrupt")?;
        elements.iter().map(|crl| crl.encoded.to_vec()).collect()
    } else {
        Vec::new()
    };
    if encoded.is_empty() {
        return Err("it contains no CRL in PEM or DER format".into());
    }
    let parse = |(number, der): (usize, &Vec<u8>)| {
        let list = X509Crl::from_der(der).map_err(|_| format!("CRL {number} is corrupt"))?;
        if is_delta(der).unwrap_or(false) {
            return Err(format!("CRL {number} is a delta CRL: use complete CRLs"));
        }
        let signer = OnceLock::new();
        Ok(Arc::new(Crl { list, signer }))
    };
    (1..).zip(&encoded).map(parse).collect()
}

/// `None` if the list has no extensions.
fn is_delta(crl: &[u8]) -> Option<bool> {
    let [crl] = der::exactly(crl)?;
    let [signed, _algorithm, _signature] = der::exactly(crl.content)?;
    let last = der::elements(signed.content)?.pop();
    let [extensions] = der::exactly(last.filter(|last| last.tag == DER_EXTENSIONS)?.content)?;
    let extensions = der::elements(extensions.content)?;
    let mut identifiers = extensions
        .iter()
        .filter_map(|each| der::object_identifier(*der::elements(each.content)?.first()?));
    Some(identifiers.any(|identifier| identifier == DELTA_CRL_INDICATOR))
}
