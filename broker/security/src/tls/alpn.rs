//! Application-layer protocol negotiation (RFC 7301), for the connections that offer HTTP/2.

use std::sync::LazyLock;

use openssl::ex_data::Index;
use openssl::ssl::{AlpnError, Ssl, SslContextBuilder, select_next_proto};

/// A client that speaks both gets HTTP/1.1, whose limits are higher.
const PROTOCOLS: &[u8] = b"\x08http/1.1\x02h2";

static OFFERS_HTTP2: LazyLock<Index<Ssl, bool>> =
    LazyLock::new(|| Ssl::new_ex_index().expect("OpenSSL has memory for an index"));

/// Connections negotiate nothing until [`offer_http2`] is called for them.
pub fn prepare(context: &mut SslContextBuilder) {
    context.set_alpn_select_callback(|ssl, wanted| {
        let offers = ssl.ex_data(*OFFERS_HTTP2).is_some_and(|offers| *offers);
        let selected = offers.then(|| select_next_proto(PROTOCOLS, wanted));
        selected.flatten().ok_or(AlpnError::NOACK)
    });
}

pub fn offer_http2(ssl: &mut Ssl) {
    ssl.set_ex_data(*OFFERS_HTTP2, true);
}
