//! Recognises the logins of Amazon MSK's IAM clients. Only AWS can verify their signatures.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// For the client and the log. It has no character that JSON escapes.
pub const REMEDY: &str = "MSK IAM signatures can be verified only by Amazon MSK. To keep the IAM role, log in with \
    OAUTHBEARER and a token from sts:GetWebIdentityToken or an EKS service account; see docs/secure/msk-iam.md";

/// Whether an OAUTHBEARER token is the presigned URL of AWS's signer libraries. Any holder can use it at MSK.
pub fn is_presigned_url(token: &str) -> bool {
    let url = URL_SAFE_NO_PAD.decode(token.trim_end_matches('='));
    url.is_ok_and(|url| String::from_utf8_lossy(&url).contains("Action=kafka-cluster"))
}
