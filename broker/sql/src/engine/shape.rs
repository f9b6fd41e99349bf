//! When the windows with an event close.

use crate::plan::WindowKind;

/// TUMBLE is a HOP whose slide is its size.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Hop { slide: i64, size: i64, offset: i64 },
    Session { gap: i64 },
}

impl Shape {
    pub fn of(kind: WindowKind) -> Shape {
        match kind {
            WindowKind::Tumble { size, offset } => Shape::Hop {
                slide: size,
                size,
                offset,
            },
            WindowKind::Hop {
                slide,
                size,
                offset,
            } => Shape::Hop {
                slide,
                size,
                offset,
            },
            WindowKind::Session { gap } => Shape::Session { gap },
        }
    }

    /// The watermark that closes the first window with an event at this time. A session stays open
    /// at its end, because an event at exactly that time extends it.
    pub fn closes(self, time: i64) -> i64 {
        match self {
            Shape::Hop { slide, offset, .. } => {
                let passed = time.saturating_sub(offset).rem_euclid(slide);
                time.saturating_add(slide - passed)
            }
            Shape::Session { gap } => time.saturating_add(gap).saturating_add(1),
        }
    }

    /// The watermark that closes the last window with an event at this time.
    pub fn expires(self, time: i64) -> i64 {
        match self {
            Shape::Hop { slide, size, .. } => self.closes(time).saturating_add(size - slide),
            Shape::Session { .. } => self.closes(time),
        }
    }

    /// The watermark that closes the first open window with an event at this time.
    pub fn closes_next(self, time: i64, watermark: i64) -> i64 {
        match self.closes(time) {
            first if first > watermark => first,
            _ => self.closes(watermark),
        }
    }
}
