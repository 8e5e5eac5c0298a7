use super::*;

fn library(source: &str) -> Modules {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("lib.rs");
    fs::write(&root, source).unwrap();

    let mut modules = Modules::new(dir.path().to_owned());
    modules.add_crate("lib", &root).unwrap();
    modules
}

fn compare(released: &str, current: &str) -> Vec<String> {
    breaks(&describe::exported(&library(released)), &library(current))
}

#[test]
fn changes_that_break_programs_are_found() {
    for (released, current, reported) in [
        ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }", "lib::S was released with `{a:u8}`"),
        ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }", "`{a:u8}`"),
        ("pub struct S { pub a: u8 }", "#[non_exhaustive] pub struct S { pub a: u8 }", "`{a:u8}`"),
        ("pub enum E { A, B }", "pub enum E { A, B, C }", "`exactly 2 variants`"),
        ("pub enum E { A(u8) }", "pub enum E { A(u8, u8) }", "`A {0:u8}`"),
        ("pub fn f(a: u8) {}", "pub fn f(a: u16) {}", "`fn(u8)`"),
        (
            "macro_rules! m { ($f:ident) => { pub fn $f() {} } } m!(a);",
            "macro_rules! m { ($f:ident) => { pub fn $f() {} } } m!(b);",
            "lib::m! was released with `a`",
        ),
        ("pub fn f() {}", "pub async fn f() {}", "`fn()`"),
        (
            "pub struct S; impl S { pub fn f() {} }",
            "pub struct S; impl S { fn f() {} }",
            "lib::S::f was released and is gone",
        ),
        ("#[derive(Clone, Copy)] pub struct S;", "#[derive(Clone)] pub struct S;", "`impl Copy`"),
        ("pub trait T { fn a(); }", "pub trait T { fn a(); fn b(); }", "`requires {a}`"),
        ("mod f { pub fn f() {} } pub use f::f;", "mod f { pub fn f(a: u8) {} } pub use f::f;", "`fn()`"),
        ("mod m { pub fn f() {} } pub use m::*;", "mod m {} pub use m::*;", "lib::f was released and is gone"),
    ] {
        let breaks = compare(released, current);
        assert!(breaks.len() == 1 && breaks[0].contains(reported), "{current}: {breaks:?}");
    }
}

#[test]
fn additions_moves_and_renames_with_an_alias_pass() {
    for (released, current) in [
        ("pub fn f(a: Duration) {}", "pub const fn f(mut b: std::time::Duration,) {} pub fn g() {}"),
        ("pub struct S { pub a: u8, b: u8 }", "pub struct S { pub a: u8, pub c: u8, d: u8 }"),
        ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }"),
        ("pub trait T { fn a(); }", "pub trait T { fn a(); fn b() {} }"),
        ("mod m { pub fn f() {} }", ""),
        (
            "pub struct S; impl S { pub fn f() {} }",
            "mod m { pub struct S; } pub use m::S; impl crate::m::S { pub fn f() {} }",
        ),
        ("pub struct A {} pub fn f(a: &A) {}", "pub struct B {} #[deprecated] pub type A = B; pub fn f(a: &B) {}"),
    ] {
        assert_eq!(compare(released, current), [""; 0], "{current}");
    }
}
