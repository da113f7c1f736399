//! Parses the subject and names of a PKCS #10 request. Verifying the signature is left to the signer.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::AttributeTypeAndValue;

pub(super) struct CertificateRequest {
    pub(super) common_name: String,
    pub(super) organizations: Vec<String>,
    pub(super) dns_names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
}

impl CertificateRequest {
    /// Reads `spec.request`. Returns `None` for a request that the signer might read differently: several PEM blocks or
    /// common names, or alternative names other than DNS names and IP addresses.
    pub(super) fn parse(base64: &str) -> Option<Self> {
        let text = String::from_utf8(STANDARD.decode(base64).ok()?).ok()?;
        let body = text.trim().strip_prefix("-----BEGIN CERTIFICATE REQUEST-----")?;
        let body = body.strip_suffix("-----END CERTIFICATE REQUEST-----")?;
        let der = STANDARD
            .decode(body.split_ascii_whitespace().collect::<String>())
            .ok()?;
        let (_, parsed) = X509CertificationRequest::from_der(&der).ok()?;
        let info = &parsed.certification_request_info;

        let [common_name] = attribute_strings(info.subject.iter_common_name())?
            .try_into()
            .ok()?;
        let mut request = Self {
            common_name,
            organizations: attribute_strings(info.subject.iter_organization())?,
            dns_names: Vec::new(),
            addresses: Vec::new(),
        };
        for attribute in info.iter_attributes() {
            let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else {
                continue;
            };
            for extension in requested
                .extensions
                .iter()
                .filter(|it| it.oid == OID_X509_EXT_SUBJECT_ALT_NAME)
            {
                let ParsedExtension::SubjectAlternativeName(names) = extension.parsed_extension() else {
                    return None;
                };
                names
                    .general_names
                    .iter()
                    .try_for_each(|name| request.add_alternative_name(name))?;
            }
        }
        Some(request)
    }

    fn add_alternative_name(&mut self, name: &GeneralName<'_>) -> Option<()> {
        if let GeneralName::DNSName(dns) = name {
            self.dns_names.push((*dns).to_owned());
            return Some(());
        }
        let GeneralName::IPAddress(bytes) = name else {
            return None;
        };
        let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
        let ip = v4
            .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
            .ok()?;
        self.addresses.push(ip.to_canonical());
        Some(())
    }
}

fn attribute_strings<'a>(values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>) -> Option<Vec<String>> {
    values
        .map(|value| value.as_str().ok().map(str::to_owned))
        .collect()
}
