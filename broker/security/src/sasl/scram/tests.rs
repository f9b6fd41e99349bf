use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;

use super::*;
use crate::sasl::Step;
use crate::sasl::testing::{Store, block_on, mutated, seeded};

// The example of RFC 7677.
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
const CHALLENGE: &str =
    "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
const FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
const SIGNATURE: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

static SERVER: LazyLock<Server> = LazyLock::new(|| server(Hash::Sha256));

fn server(hash: Hash) -> Server {
    let store = Store::default();
    store.insert(
        hash,
        "user",
        Credential::from_password(hash, "pencil", STANDARD.decode(SALT).unwrap(), 4096),
    );
    Server::new(hash, Arc::new(store), None)
}

/// The cause of the failure, if the exchange fails.
fn exchange(first: &str, last: &str) -> Result<(), String> {
    let (_, challenged) =
        block_on(SERVER.challenge(first, SERVER_NONCE)).map_err(|failure| failure.cause)?;
    challenged
        .verify(last)
        .map(drop)
        .map_err(|failure| failure.cause)
}

/// A final message with a correct proof for the RFC's credential.
fn proved(first: &str, without_proof: &str) -> String {
    let hash = Hash::Sha256;
    let client_key =
        hash.client_key(&hash.salted_password("pencil", &STANDARD.decode(SALT).unwrap(), 4096));
    let signed = format!(
        "{},{CHALLENGE},{without_proof}",
        split_gs2_header(first).unwrap().1
    );
    let proof = xor(
        &client_key,
        &hash.hmac(&hash.digest(&client_key), signed.as_bytes()),
    );
    format!("{without_proof},p={}", STANDARD.encode(proof))
}

/// SHA-512 is the RFC's exchange, computed with Python's hashlib.
#[test]
fn both_sides_reproduce_rfc_7677() {
    let sha512 =
        "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==";
    for (hash, client_final, server_final) in [
        (Hash::Sha256, FINAL.to_owned(), SIGNATURE),
        (
            Hash::Sha512,
            format!("c=biws,r={CLIENT_NONCE}{SERVER_NONCE},p={sha512}"),
            "v=ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
        ),
    ] {
        let client = ClientFirst::new(hash, "user", CLIENT_NONCE.into());
        assert_eq!(client.message(), FIRST);
        let (challenge, challenged) =
            block_on(server(hash).challenge(FIRST, SERVER_NONCE)).unwrap();
        assert_eq!(challenge, CHALLENGE);
        let (proof, signature) = client.prove("pencil", CHALLENGE).unwrap();
        assert_eq!(proof, client_final);
        let Ok(Step::Done { bytes, login }) = challenged.verify(&proof) else {
            panic!("refused")
        };
        assert_eq!(
            (&bytes[..], login.principal.as_str()),
            (server_final.as_bytes(), "User:user")
        );
        assert_eq!(signature.verify(server_final), Ok(()));
        for wrong in [
            "",
            "v=",
            "e=other-error",
            &server_final.replace("v=", "v=A"),
        ] {
            assert!(signature.verify(wrong).is_err(), "{wrong}");
        }
    }
}

#[test]
fn the_server_checks_more_than_the_proof() {
    let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
    let usual = format!("c=biws,r={nonce}");
    for (first, last, expected) in [
        (
            FIRST.to_owned(),
            format!("c=biws,r={CLIENT_NONCE}{nonce}"),
            None,
        ),
        (format!("{FIRST},tenant=a"), usual.clone(), None),
        (
            FIRST.replace("n,,", "n,a=user,"),
            format!("c={},r={nonce}", STANDARD.encode("n,a=user,")),
            None,
        ),
        (
            FIRST.replace("n,,", "n,a=admin,"),
            usual.clone(),
            Some("authorization id"),
        ),
        (
            format!("{FIRST},tokenauth=true"),
            usual.clone(),
            Some("delegation tokens"),
        ),
        (
            FIRST.to_owned(),
            format!("c=eSws,r={nonce}"),
            Some("channel binding"),
        ),
        (
            FIRST.to_owned(),
            format!("c=biws,r={CLIENT_NONCE}"),
            Some("nonce"),
        ),
    ] {
        match (exchange(&first, &proved(&first, &last)), expected) {
            (Ok(()), None) => {}
            (Err(cause), Some(expected)) if cause.contains(expected) => {}
            (result, _) => panic!("{first} {last}: {result:?}"),
        }
    }
    let long = format!("n,,n=user,r={}", "a".repeat(50_000));
    for first in [
        "",
        "p=tls-unique,,n=user,r=a",
        "n,,m=x,n=user,r=a",
        "n,,n=a=b,r=a",
        "n,,n=,r=a",
        "n,,n=a,r=",
        &long,
    ] {
        assert_eq!(
            exchange(first, FINAL).unwrap_err(),
            "malformed first SCRAM message"
        );
    }
}

#[test]
fn an_unknown_user_looks_like_a_wrong_password() {
    let attempt = |user: &str| {
        let (challenge, challenged) =
            block_on(SERVER.challenge(&FIRST.replace("user", user), SERVER_NONCE)).unwrap();
        (
            challenge,
            challenged
                .verify(&FINAL.replace("p=d", "p=e"))
                .err()
                .unwrap(),
        )
    };
    let (known, unknown) = (attempt("user"), attempt("nobody"));
    assert_eq!(known.1.message, unknown.1.message);
    assert_eq!(
        [known.1.cause, unknown.1.cause],
        ["wrong password", "unknown user"]
    );
    assert_eq!(unknown.0, attempt("nobody").0);
    assert_ne!(unknown.0, attempt("other").0);
}

#[test]
fn the_client_rejects_invalid_challenges() {
    let client = ClientFirst::new(Hash::Sha512, "a,b=2C", "abc".into());
    assert_eq!(client.message(), "n,,n=a=2Cb=3D2C,r=abc");
    assert_eq!(unescape_name("a=2Cb=3D2C").unwrap(), "a,b=2C");
    for (challenge, reason) in [
        ("", "nonce"),
        ("r=abc,s=AAAA,i=4096", "nonce"),
        ("r=xyz1,s=AAAA,i=4096", "nonce"),
        ("r=abc1,s=!,i=4096", "salt"),
        ("r=abc1,s=AAAA,i=4095", "iteration"),
        ("r=abc1,s=AAAA,i=4000000000", "iteration"),
    ] {
        let error = client.prove("p", challenge).err().unwrap();
        assert!(error.contains(reason), "{challenge}: {error}");
    }
    assert!(client.prove("", "r=abc1,s=,i=4096").is_ok());
}

#[test]
fn users_have_the_syntax_of_add_scram() {
    let (hash, salt) = (Hash::Sha256, STANDARD.decode(SALT).unwrap());
    let salted = STANDARD.encode(hash.salted_password("pencil", &salt, 8192));
    let text = format!(
        " SCRAM-SHA-256=[name=a,salt=\"{SALT}\",saltedpassword=\"{salted}\",iterations=8192];\r\n\
         SCRAM-SHA-256=[name=b, password=\"x],y\",salt={SALT}] SCRAM-SHA-512=[password=a=b,name=b]\n"
    );
    let [a, b, c] = &parse_users(&text).unwrap()[..] else {
        panic!("three users")
    };
    assert!(
        a.name == "a"
            && a.credential() == Credential::from_password(hash, "pencil", salt.clone(), 8192)
    );
    assert!(b.credential() == Credential::from_password(hash, "x],y", salt, 4096));
    assert!(c.hash == Hash::Sha512 && c.credential().salt != c.credential().salt);

    for (text, expected) in [
        ("admin:hunter2", "user 1: expected SCRAM-SHA-256=["),
        (
            "PLAIN=[name=a,password=hunter2]",
            "expected SCRAM-SHA-256=[",
        ),
        (
            "SCRAM-SHA-256=[name=a,password=hunter2",
            "expected `,` or `]`",
        ),
        (
            "SCRAM-SHA-256=[name=a,password=x,hunter2=y]",
            "double quotes",
        ),
        ("SCRAM-SHA-256=[password=hunter2]", "name is required"),
        (
            "SCRAM-SHA-256=[name=a,password=]",
            "password or saltedpassword",
        ),
        (
            "SCRAM-SHA-256=[name=a,saltedpassword=AAAA]",
            "requires salt",
        ),
        (
            "SCRAM-SHA-256=[name=a,password=hunter2,iterations=1]",
            "between 4096",
        ),
        (
            "SCRAM-SHA-256=[name=a,password=x],SCRAM-SHA-256=[name=a,password=y]",
            "user 2: this user",
        ),
    ] {
        let error = parse_users(text).err().unwrap().0;
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{text}: {error}"
        );
    }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_changed_message_never_logs_in(first in mutated(FIRST), last in mutated(FINAL)) {
        let (first, last) = (String::from_utf8_lossy(&first), String::from_utf8_lossy(&last));
        prop_assert_eq!(exchange(&first, FINAL).is_ok(), first == FIRST);
        prop_assert_eq!(exchange(FIRST, &last).is_ok(), last == FINAL);
    }

    #[test]
    fn an_accepted_challenge_extends_the_nonce(challenge in mutated("r=abc1,s=AAAA,i=4096")) {
        let challenge = String::from_utf8_lossy(&challenge);
        if let Ok((last, signature)) = ClientFirst::new(Hash::Sha256, "user", "abc".into()).prove("p", &challenge) {
            prop_assert!(last.starts_with("c=biws,r=abc") && !last.starts_with("c=biws,r=abc,"));
            prop_assert!(signature.verify(&challenge).is_err());
        }
    }

    #[test]
    fn no_list_of_users_panics_or_leaks(text in mutated(r#"SCRAM-SHA-256=[name=a,password="hunter2",salt=AAAA]"#)) {
        match parse_users(&String::from_utf8_lossy(&text)) {
            Ok(users) => prop_assert!(users.iter().all(|user| !user.name.is_empty())),
            Err(error) => prop_assert!(!error.0.contains("hunter")),
        }
    }
}
