//! What commands print. It quotes names, messages and versions that nodes and tenants have chosen, so it is escaped.

/// `println!`, without control characters but line breaks.
macro_rules! outln {
    ($($argument:tt)*) => {
        xebec_machine::text::print_line(&format!($($argument)*))
    };
}

/// The same for `eprintln!`.
macro_rules! errln {
    ($($argument:tt)*) => {
        xebec_machine::text::print_error_line(&format!($($argument)*))
    };
}
