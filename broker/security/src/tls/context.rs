//! An OpenSSL context with the settings and certificates that it was built from.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use openssl::bn::BigNum;
use openssl::dh::Dh;
use openssl::error::ErrorStack;
use openssl::pkey::Id;
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslOptions, SslSessionCacheMode,
    SslVerifyMode,
};
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::X509VerifyFlags;
use openssl::x509::{X509, X509Ref};

use super::crl::Crls;
use super::settings::{ClientAuth, Role, Settings};
use super::store::{Identity, Material, is_past};
use super::{name, reasons, rejected};
use crate::SettingsError;

/// Java rejects a handshake message above 32 KiB, so a longer list of acceptable CAs is not sent.
const CA_NAMES_BYTES_MAX: usize = 30_000;

pub struct Context {
    pub openssl: SslContext,
    pub settings: Settings,
    pub material: Material,
    /// Shared with the contexts that replace this one.
    pub crls: Option<Arc<Crls>>,
}

impl Context {
    /// Reads the stores, and the CRLs unless `previous` has those of the same file.
    pub fn load(settings: Settings, previous: Option<&Context>) -> Result<Context, SettingsError> {
        let material = Material::load(&settings.stores)?;
        let crls = match (previous, &settings.crl_file) {
            (Some(previous), file) if previous.settings.crl_file == *file => previous.crls.clone(),
            (_, Some(file)) => Some(Arc::new(Crls::load(file)?)),
            (_, None) => None,
        };
        Context::new(settings, material, crls)
    }

    pub fn new(
        settings: Settings,
        material: Material,
        crls: Option<Arc<Crls>>,
    ) -> Result<Context, SettingsError> {
        let mut builder = builder(&settings, material.trusted.as_deref(), crls.clone())
            .map_err(|error| SettingsError(format!("cannot set up TLS: {}", reasons(&error))))?;
        match (&material.identity, &settings.stores.key_store) {
            (Some(identity), Some(source)) => {
                present(&mut builder, identity, settings.role).map_err(|e| source.error(e))?;
            }
            _ if settings.role == Role::Client => {}
            _ => {
                return Err(SettingsError(
                    "a TLS listener needs a certificate: set ssl.keystore.location, or \
                     ssl.keystore.certificate.chain and ssl.keystore.key"
                        .into(),
                ));
            }
        }
        Ok(Context {
            openssl: builder.build(),
            settings,
            material,
            crls,
        })
    }

    /// The server's side of one connection.
    pub fn server(&self) -> io::Result<Ssl> {
        let mut ssl = Ssl::new(&self.openssl)?;
        ssl.set_accept_state();
        Ok(ssl)
    }

    /// The client's side of one connection. `host` is the name or IP address that the certificate must have.
    pub fn client(&self, host: &str) -> io::Result<Ssl> {
        let host = host.trim_matches(['[', ']']).trim_end_matches('.');
        // OpenSSL would skip the check for an empty name.
        if host.is_empty() || host.starts_with('.') || host.contains('\0') {
            let cause = format!("{host:?} is not a host name");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, cause));
        }
        let mut ssl = Ssl::new(&self.openssl)?;
        ssl.set_connect_state();
        let address = host.parse::<IpAddr>().ok();
        if address.is_none() {
            ssl.set_hostname(host)?;
        }
        match address {
            _ if !self.settings.verifies_hostname => {}
            Some(address) => ssl.param_mut().set_ip(address)?,
            None => ssl.param_mut().set_host(host)?,
        }
        Ok(ssl)
    }

    /// Refuses a new certificate that would lock out clients or peers that work with the previous one.
    pub fn check_replaces(&self, previous: &Context) -> Result<(), SettingsError> {
        let (Some(new), Some(old), Some(source)) = (
            &self.material.identity,
            &previous.material.identity,
            &self.settings.stores.key_store,
        ) else {
            return Ok(());
        };
        if let Some(issuer) = dropped_intermediate(new, old) {
            return Err(source.error(format_args!(
                "the chain lacks the intermediate CA {}, which the previous one had",
                subject(issuer)
            )));
        }
        let (new, old) = (&new.leaf, &old.leaf);
        let (new_subject, old_subject) = (subject(new), subject(old));
        let cause = if new == old {
            return Ok(());
        } else if is_past(new.not_after()) {
            expired(new)
        } else if !is_past(new.not_before()) {
            format!("the certificate is not valid before {}", new.not_before())
        } else if new_subject != old_subject && !self.settings.allows_subject_change {
            format!(
                "the subject changes from {old_subject} to {new_subject}, which needs a restart or \
                 ssl.allow.dn.changes=true"
            )
        } else if !self.settings.allows_name_removal
            && !alternative_names(new).is_superset(&alternative_names(old))
        {
            "the certificate lacks an alternative name of the previous one, which needs a restart or \
             ssl.allow.san.changes=true"
                .to_owned()
        } else {
            return Ok(());
        };
        Err(source.error(cause))
    }
}

/// The CA that signed the new certificate, if only the old chain has it. Clients usually trust just the root.
fn dropped_intermediate<'a>(new: &Identity, old: &'a Identity) -> Option<&'a X509> {
    let signed = |issuer: &X509, certificate: &X509| {
        let key = issuer.public_key();
        key.is_ok_and(|key| certificate.verify(&key).unwrap_or(false))
    };
    let is_complete = new.issuers.iter().any(|issuer| signed(issuer, &new.leaf));
    let mut issuers = old.issuers.iter();
    let dropped = issuers.find(|issuer| signed(issuer, &new.leaf) && !signed(issuer, issuer));
    super::clear_errors();
    dropped.filter(|_| !is_complete)
}

fn builder(
    settings: &Settings,
    trusted: Option<&[X509]>,
    crls: Option<Arc<Crls>>,
) -> Result<SslContextBuilder, ErrorStack> {
    let mut builder = SslContext::builder(SslMethod::tls())?;
    settings.protocols.apply(&mut builder)?;
    // Kafka's frames carry their length, so a missing close_notify cannot truncate a message unnoticed.
    builder.set_options(
        SslOptions::NO_COMPRESSION
            | SslOptions::NO_RENEGOTIATION
            | SslOptions::NO_TICKET
            | SslOptions::IGNORE_UNEXPECTED_EOF
            | SslOptions::CIPHER_SERVER_PREFERENCE,
    );
    builder.set_mode(SslMode::RELEASE_BUFFERS | SslMode::AUTO_RETRY);
    // Sessions are not resumed, so every connection is checked against the current trust store and date.
    builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    builder.set_num_tickets(0)?;
    let verify = match (settings.role, settings.client_auth) {
        (Role::Server, ClientAuth::None) => SslVerifyMode::NONE,
        (Role::Server, ClientAuth::Required) => {
            SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT
        }
        _ => SslVerifyMode::PEER,
    };
    let crls = crls.filter(|_| verify != SslVerifyMode::NONE);
    let anchors = trusted.unwrap_or_default().to_vec();
    builder.set_verify_callback(verify, move |is_valid, verification| {
        let is_valid = is_valid
            && crls
                .as_ref()
                .is_none_or(|crls| crls.verify(verification, &anchors));
        if !is_valid {
            rejected::note(verification);
        }
        is_valid
    });
    if settings.role == Role::Server {
        // Only for DHE suites in ssl.cipher.suites.
        let prime = BigNum::get_rfc3526_prime_2048()?;
        let group = Dh::from_pqg(prime, None, BigNum::from_u32(2)?)?;
        builder.set_tmp_dh(&group)?;
        super::alpn::prepare(&mut builder);
    }
    if verify != SslVerifyMode::NONE {
        trust(&mut builder, trusted, settings.role)?;
    }
    Ok(builder)
}

fn trust(
    builder: &mut SslContextBuilder,
    trusted: Option<&[X509]>,
    role: Role,
) -> Result<(), ErrorStack> {
    let mut store = X509StoreBuilder::new()?;
    match trusted {
        Some(certificates) => {
            for certificate in certificates {
                store.add_cert(certificate.clone())?;
            }
        }
        None => store.set_default_paths()?,
    }
    builder.set_verify_cert_store(store.build())?;
    // As in Java, every entry is a trust anchor, even if it is not a root.
    let parameters = builder.verify_param_mut();
    parameters.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
    // Java clients choose their certificate by these names.
    let names = trusted.unwrap_or_default();
    let size = |c: &X509| c.subject_name().to_der().map_or(0, |der| der.len() + 2);
    if role == Role::Server && names.iter().map(size).sum::<usize>() <= CA_NAMES_BYTES_MAX {
        for certificate in names {
            builder.add_client_ca(certificate)?;
        }
    }
    Ok(())
}

fn present(builder: &mut SslContextBuilder, identity: &Identity, role: Role) -> Result<(), String> {
    // A client's expired certificate does no harm until a server asks for it.
    if role == Role::Server && is_past(identity.leaf.not_after()) {
        return Err(expired(&identity.leaf));
    }
    if role == Role::Server && identity.key.id() == Id::DSA {
        return Err("DSA keys are not supported: create the key with -keyalg RSA or EC".into());
    }
    let mut install = || {
        builder.set_certificate(&identity.leaf)?;
        for issuer in &identity.issuers {
            builder.add_extra_chain_cert(issuer.clone())?;
        }
        builder.set_private_key(&identity.key)
    };
    install().map_err(|error| format!("OpenSSL rejects the certificate: {}", reasons(&error)))
}

fn expired(certificate: &X509) -> String {
    let (subject, end) = (subject(certificate), certificate.not_after());
    format!("the certificate of {subject} expired on {end}")
}

pub fn subject(certificate: &X509Ref) -> String {
    name::rfc2253(certificate.subject_name()).unwrap_or_default()
}

fn alternative_names(certificate: &X509) -> BTreeSet<Vec<u8>> {
    let names = certificate.subject_alt_names().into_iter().flatten();
    let names = names.filter_map(|name| {
        let text = name.dnsname().or(name.uri()).or(name.email());
        let bytes = text.map(str::as_bytes).or(name.ipaddress());
        bytes.map(<[u8]>::to_vec)
    });
    names.collect()
}
