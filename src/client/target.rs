//! Where a node joins: its URLs, combined with the options that name its room.

use super::{
    ChainBuilder,
    url::{ADDRESSES_MAX, ServiceUrl, UrlError, UrlErrorKind},
};
use crate::base::{
    ids::ChainName,
    limits::{SEATED_NAME_BYTES_MAX, SEATS_MAX},
};

/// Checks a builder's URLs and the options of its room. This is for the bindings, which
/// report an invalid argument before they start a node.
pub fn check_url(builder: &ChainBuilder) -> Result<(), UrlError> {
    builder.urls().map(drop)
}

/// Protects the room's name like a token, so that it crosses no public network without TLS. This is
/// for the command line, whose file transfers are private because nobody can guess that name.
#[cfg(feature = "tools")]
pub fn with_secret_room(mut builder: ChainBuilder) -> ChainBuilder {
    builder.is_room_secret = true;
    builder
}

impl ChainBuilder {
    /// Returns at least one URL, each with the name that CONNECT asks for.
    pub(super) fn urls(&self) -> Result<Vec<ServiceUrl>, UrlError> {
        UrlError::check_length(&self.url)?;
        // User info is an error. It may have a comma, and the error must not quote a part of it.
        let texts = self.url.splitn(if self.url.contains('@') { 1 } else { usize::MAX }, ',');
        let mut urls = Vec::<ServiceUrl>::new();
        for text in texts {
            let url = self.with_seats(ServiceUrl::with_room(text, self.room.as_deref())?)?;
            let fault = match urls.first() {
                Some(first) if first.scheme != url.scheme => Some(UrlErrorKind::ListSchemes),
                Some(first) if first.is_insecure != url.is_insecure => {
                    Some(UrlErrorKind::ListInsecure)
                }
                Some(first) if first.name != url.name => Some(UrlErrorKind::ListRooms),
                _ => (urls.len() == ADDRESSES_MAX).then_some(UrlErrorKind::LongList),
            };
            if let Some(fault) = fault {
                return Err(UrlError::new(text.trim(), fault));
            }
            urls.push(ServiceUrl { is_name_secret: self.is_room_secret, ..url });
        }
        Ok(urls)
    }

    /// Adds the options `seats` and `quick_match` to the name of a URL's room.
    pub(super) fn with_seats(&self, service: ServiceUrl) -> Result<ServiceUrl, UrlError> {
        let name = if service.name.is_empty() { ChainName::DEFAULT } else { &service.name };
        let fault = match self.seats {
            None if self.is_quick_match && name.contains('~') => UrlErrorKind::SeatsTwice,
            None if self.is_quick_match => UrlErrorKind::MatchWithoutSeats,
            None => return Ok(service),
            Some(seats) if !(1..=SEATS_MAX).contains(&seats) => {
                return Err(UrlError::new(&seats.to_string(), UrlErrorKind::Seats));
            }
            Some(_) if name.contains('~') => UrlErrorKind::SeatsTwice,
            Some(_) if name.len() > SEATED_NAME_BYTES_MAX => UrlErrorKind::LongWithSeats,
            Some(seats) => {
                let name = format!("{name}~{seats}{}", if self.is_quick_match { "~" } else { "" });
                return Ok(ServiceUrl { name, ..service });
            }
        };
        Err(UrlError::new(name, fault))
    }
}

#[cfg(test)]
mod tests {
    use crate::client::Node;

    fn name(url: &str, seats: Option<u16>, is_quick_match: bool) -> Result<String, String> {
        let builder = Node::builder(url).quick_match(is_quick_match);
        let builder = seats.into_iter().fold(builder, |builder, seats| builder.seats(seats));
        builder.urls().map(|it| it[0].name.clone()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_options_build_the_name() {
        assert_eq!(name("a/K7QF", Some(6), false).unwrap(), "K7QF~6");
        assert_eq!(name("a/duel", Some(256), true).unwrap(), "duel~256~");
        assert_eq!(name("a", Some(1), true).unwrap(), "default~1~");
        assert_eq!(name("a/duel~4~17", None, false).unwrap(), "duel~4~17");
        assert!(name(&format!("a/{}", "x".repeat(40)), Some(2), true).is_ok());
    }

    #[test]
    fn the_urls_of_a_list_must_agree() {
        assert_eq!(name("a/duel, emnet://[::1]:9/duel", Some(2), true).unwrap(), "duel~2~");
        assert!(name(&["a"; super::ADDRESSES_MAX].join(","), None, false).is_ok());
        for (list, text) in [
            ("a/duel,b", "\"b\" names another room than the first URL"),
            ("emnets://a,b", "\"b\" has another scheme than the first URL"),
            ("a,b?insecure", "all need it, or none"),
            ("a,", "names no host"),
            ("emnet://ada:pass,word@a", "\"…@a\" has user info"),
            (&["a"; super::ADDRESSES_MAX + 1].join(","), "is one URL too many"),
        ] {
            let error = name(list, None, false).unwrap_err();
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn options_that_name_no_room_are_explained() {
        let long = format!("a/{}", "x".repeat(41));
        for (url, seats, is_quick_match, text) in [
            ("a/duel", None, true, "needs the option `seats`"),
            ("a/duel", Some(0), false, "1 to 256"),
            ("a/duel", Some(257), true, "1 to 256"),
            ("a/duel~4~17", Some(4), true, "leave out the options"),
            ("a/duel~4~", None, true, "leave out the options"),
            (&long, Some(2), false, "at most 40 characters"),
        ] {
            let error = name(url, seats, is_quick_match).unwrap_err();
            assert!(error.contains(text), "{error}");
        }
    }
}
