//! What ends and brokers announce in their `Hello`. Names that the receiver does not know are ignored.

/// A connector's own file makes it an exit.
pub const EXIT: &str = "exit";

/// What every end announces. Only brokers of 0.5.0 read these, and would do less for an end without them.
pub const OF_EVERY_END: [&str; 10] = [
    "dialled-address",
    "rules-in-parts",
    "stays-attached",
    "keeps-direct",
    "web-applications-3",
    "phones",
    "rests",
    "authorities",
    "instances",
    "offline",
];

/// What every broker announces. Only ends of 0.5.0 read these, and would ask less of a broker without them.
pub const OF_EVERY_BROKER: [&str; 3] = ["resume", "keeps-direct", "credentials"];
