//! A program is recorded from one version of a library, and compiled against another.

use std::process::Command;

use super::*;

const PRELUDE: &str = include_str!("../../../deprecated/promise/src/prelude.rs");

/// Whether the program of `released` compiles with `current`.
fn compiles(released: &str, current: &str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("released.rs"), released).unwrap();
    let mut modules = Modules::new(PathBuf::new());
    modules.add_crate("lib", &dir.path().join("released.rs")).unwrap();
    let program = program::of_crates(&modules).remove("lib").unwrap_or_default();

    // The prelude's last import needs a crate that these programs do not.
    let prelude = PRELUDE.lines().filter(|line| !line.contains("tonic")).collect::<Vec<_>>().join("\n");
    fs::write(dir.path().join("lib.rs"), current).unwrap();
    fs::write(dir.path().join("program.rs"), format!("mod prelude {{\n{prelude}\n}}\n{program}")).unwrap();
    let check = |arguments: &[&str]| {
        let mut rustc = Command::new("rustc");
        rustc.current_dir(dir.path()).args(["--edition=2024", "--crate-type=lib", "--emit=metadata"]).args(arguments);
        rustc.output().unwrap().status.success()
    };

    assert!(check(&["lib.rs"]), "{current}");
    check(&["program.rs", "--extern=lib=liblib.rmeta"])
}

#[test]
fn changes_that_break_programs_are_found() {
    for (released, current) in [
        ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"),
        ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }"),
        ("pub struct S { pub a: u8 }", "#[non_exhaustive] pub struct S { pub a: u8 }"),
        ("pub struct S { pub a: u8 }", "pub struct S { pub a: Box<u8> }"),
        ("pub enum E { A, B }", "pub enum E { A, B, C }"),
        ("pub enum E { A(u8) }", "pub enum E { A(u8, u8) }"),
        ("pub fn f(a: u8) {}", "pub fn f(a: u16) {}"),
        ("pub fn f() -> u8 { 0 }", "pub async fn f() -> u8 { 0 }"),
        ("pub fn f<T: Clone>(a: T) {}", "pub fn f<T: Copy>(a: T) {}"),
        ("pub struct S; impl S { pub fn f(&self, a: &u8) -> &u8 { &0 } }", "pub struct S; impl S { fn f() {} }"),
        ("#[derive(Clone, Copy)] pub struct S;", "#[derive(Clone)] pub struct S;"),
        ("pub struct S; impl From<u8> for S { fn from(_: u8) -> S { S } }", "pub struct S;"),
        ("pub trait T { fn a(); }", "pub trait T { fn a(); fn b(); }"),
        ("pub trait T { fn a(); fn b() {} }", "pub trait T { fn a(); fn b(); }"),
        ("mod m { pub fn f() {} } pub use m::*;", "mod m {} pub use m::*;"),
        // A successor of the same name takes a released type's place in a signature.
        ("pub struct S; pub fn f(a: S) {}", "pub struct S; pub mod live { pub struct S; } pub fn f(a: live::S) {}"),
    ] {
        assert!(compiles(released, released), "{released}");
        assert!(!compiles(released, current), "{current}");
    }
}

#[test]
fn additions_moves_and_changes_of_internal_items_pass() {
    for (released, current) in [
        ("pub struct S { pub a: u8, b: u8 }", "pub struct S { pub a: u8, pub c: u8, b: u8 }"),
        ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }"),
        ("pub trait T { fn a(); }", "pub trait T { fn a(); fn b() {} }"),
        (
            "pub struct Old {} pub fn f(a: Old) {}",
            "mod m { pub struct New {} } pub type Old = m::New; pub fn f(a: Old) {}",
        ),
        ("pub fn f() {} #[doc(hidden)] pub fn g() {}", "pub fn f() {}"),
        ("type R<T> = Result<T, u8>; pub fn f() -> R<()> { Ok(()) }", "pub fn f() -> Result<(), u8> { Ok(()) }"),
    ] {
        assert!(compiles(released, current), "{current}");
    }
}
