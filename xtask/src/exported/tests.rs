use super::*;

fn library(source: &str) -> Modules {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("lib.rs");
    fs::write(&root, source).unwrap();

    let mut modules = Modules::new(dir.path().to_owned());
    modules.add_crate("lib", &root).unwrap();
    modules
}

/// The records after a first release of `source`.
fn release(source: &str) -> Items {
    promises(&Items::new(), &library(source)).unwrap()
}

fn compare(released: &str, current: &str) -> Vec<String> {
    breaks(&release(released), &library(current))
}

/// What the rule for new items says, if `added` joins a released crate.
fn add(added: &str) -> Vec<String> {
    let released = "pub fn released() {}";
    additions::violations(&release(released), &library(&format!("{released} {added}")))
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

#[test]
fn a_new_exported_item_needs_docs() {
    for (added, path) in [
        ("pub fn f() {}", "lib::f"),
        ("pub const C: u8 = 1;", "lib::C"),
        ("pub mod m {}", "lib::m"),
        ("#[doc(alias = \"g\")] pub fn f() {}", "lib::f"),
        ("/** S */ pub struct S(u8); impl S { pub fn f() {} }", "lib::S::f"),
        ("/** S */ #[non_exhaustive] pub struct S { pub a: u8 }", "lib::S::a"),
        ("/** E */ #[non_exhaustive] pub enum E { A }", "lib::E::A"),
        ("/** T */ pub trait T { fn a(); }", "lib::T::a"),
        ("#[doc(hidden)] pub mod internal { pub fn f() {} } pub use internal::f;", "lib::f"),
    ] {
        let violations = add(added);

        assert_eq!(violations.len(), 1, "{added}: {violations:?}");
        assert!(violations[0].starts_with(&format!("{path} is newly exported: document it")), "{violations:?}");
    }
}

#[test]
fn a_new_exported_type_must_be_able_to_grow() {
    for added in ["/** T */ pub struct T { /** a */ pub a: u8 }", "/** T */ pub struct T;", "/** T */ pub enum T {}"] {
        let violations = add(added);

        assert_eq!(violations.len(), 1, "{added}: {violations:?}");
        assert!(violations[0].starts_with("lib::T is newly exported: mark it `#[non_exhaustive]`"), "{violations:?}");
    }
}

#[test]
fn documented_items_that_can_grow_pass() {
    for added in [
        "/** f */ pub fn f() {}",
        "pub mod m { /*! m */ }",
        "/** S */ #[non_exhaustive] pub struct S { /** a */ pub a: u8 }",
        "/** S */ pub struct S { a: u8 }",
        "/** E */ #[non_exhaustive] pub enum E { /** A */ A(u8) }",
    ] {
        assert_eq!(add(added), [""; 0], "{added}");
    }
}

#[test]
fn a_new_member_of_a_released_type_needs_docs() {
    let released = release("#[non_exhaustive] pub enum E { A } pub struct S { pub a: u8, c: u8 }");
    let current = library("#[non_exhaustive] pub enum E { A, B } pub struct S { pub a: u8, pub b: u8, c: u8 }");

    let violations = additions::violations(&released, &current);

    let paths: Vec<_> = violations.iter().filter_map(|violation| violation.split(' ').next()).collect();
    assert_eq!(paths, ["lib::E::B", "lib::S::b"]);
}

#[test]
fn a_released_type_is_not_new_under_another_name() {
    let released = release("pub struct A { pub a: u8 } impl A { pub fn f() {} }");
    let current = library("pub struct B { pub a: u8 } impl B { pub fn f() {} } #[deprecated] pub type A = B;");

    assert_eq!(additions::violations(&released, &current), [""; 0]);
}

#[test]
fn a_new_crate_needs_docs_unless_it_is_internal() {
    let violations = |source| additions::violations(&Items::new(), &library(source));

    assert_eq!(violations("/** f */ pub fn f() {}").len(), 1);
    assert_eq!(violations("/*! lib */ /** f */ pub fn f() {}"), [""; 0]);
    assert_eq!(violations("#![doc(hidden)] pub struct S;"), [""; 0]);
    assert_eq!(release("#![doc(hidden)] pub struct S;"), Items::new());
}

#[test]
fn internal_items_are_neither_checked_nor_recorded() {
    for internal in [
        "#[doc(hidden)] pub mod internal { pub struct S; pub mod m { pub fn f() {} } }",
        "pub mod internal { #![doc(hidden)] pub struct S; }",
        "#[doc(hidden)] pub struct S; impl S { pub fn f() {} }",
        "mod m { #[doc(hidden)] pub struct S; } pub use m::S;",
        "mod m { pub struct S; } #[doc(hidden)] pub use m::S;",
        "mod m { pub struct S; } #[doc(hidden)] pub use m::*;",
    ] {
        assert_eq!(add(internal), [""; 0], "{internal}");
        assert_eq!(release(internal), Items::new(), "{internal}");
    }
}

#[test]
fn hidden_members_are_not_recorded() {
    for (with_hidden, without) in [
        ("pub struct S; impl S { #[doc(hidden)] pub fn f() {} }", "pub struct S;"),
        ("pub struct S; #[doc(hidden)] impl S { pub fn f() {} }", "pub struct S;"),
        ("pub struct S { a: u8, #[doc(hidden)] pub b: u8 }", "pub struct S { a: u8 }"),
        ("#[non_exhaustive] pub enum E { #[doc(hidden)] A }", "#[non_exhaustive] pub enum E {}"),
        ("pub trait T { #[doc(hidden)] fn f() {} }", "pub trait T {}"),
    ] {
        assert_eq!(release(with_hidden), release(without), "{with_hidden}");
        assert_eq!(compare(with_hidden, with_hidden), [""; 0], "{with_hidden}");
    }
}

#[test]
fn a_hidden_field_still_breaks_literals() {
    let breaks = compare("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, #[doc(hidden)] pub b: u8 }");

    assert!(breaks.len() == 1 && breaks[0].contains("`{a:u8}`"), "{breaks:?}");
}

#[test]
fn a_released_item_stays_protected_after_it_is_hidden() {
    let first = release("pub fn f(a: u8) {}");

    let second = promises(&first, &library("#![doc(hidden)] pub fn f(a: u8) {} pub fn g() {}")).unwrap();

    assert_eq!(second, first);
    assert_eq!(breaks(&second, &library("#![doc(hidden)] pub fn f(a: u16) {}")).len(), 1);
}

#[test]
fn a_checkout_that_breaks_a_release_is_not_recorded() {
    let error = promises(&release("pub fn f() {}"), &library("pub fn g() {}")).unwrap_err();

    assert!(error.to_string().contains("lib::f was released and is gone"), "{error}");
}
