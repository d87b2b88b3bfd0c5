//! Keys for the tests of the prompt and of the web page, which must agree on what they escape.

/// Emoji and ordinary words, which must stay as they are. Most contain a character without width.
pub const READABLE_KEYS: [&str; 12] = [
    "gru\u{308}ße",
    "שלום",
    "👩🏽\u{200d}💻",
    "❤\u{fe0f}\u{200d}🔥",
    "👨\u{200d}👩\u{200d}👧",
    "1\u{fe0f}\u{20e3}",
    "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
    "می\u{200c}خواهم",
    "ශ්\u{200d}රී",
    "അവന്\u{200d}",
    "ᠠ\u{180b}",
    "葛\u{e0100}",
];

/// Keys that would look like other keys, unless they are shown with an escape.
pub const DECEPTIVE_KEYS: [&str; 14] = [
    "user\u{200b}",
    "\u{feff}user",
    "us\u{2060}er",
    "us\u{200d}er",
    "us\u{ad}er",
    "\u{202e}resu",
    "user\u{fe0f}",
    "user\u{2800}",
    "user\u{3164}",
    "им\u{200c}я",
    "نام\u{200c}",
    "🦀\u{200d}",
    "❤\u{fe0f}\u{fe0f}",
    "🏴\u{e0067}",
];
