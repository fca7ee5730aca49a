//! Reads Rust source with `syn`.

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, ImplItem, Item, Lit, Meta};

/// Parses the file `name`.
pub(crate) fn parse(name: &str, source: &str) -> syn::File {
    syn::parse_file(source).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Returns whether a path, relative to the workspace, is that of a file of tests.
pub(crate) fn is_test_file(path: &str) -> bool {
    path.contains("tests/") || path.ends_with("tests.rs")
}

fn has_cfg_test(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}

/// Removes the modules, imports, functions, types and methods that have `#[cfg(test)]`.
pub(crate) fn remove_tests(items: &mut Vec<Item>) {
    items.retain_mut(|item| {
        let attributes = match item {
            Item::Mod(module) => {
                module.content.iter_mut().for_each(|(_, items)| remove_tests(items));
                &module.attrs
            }
            Item::Impl(block) => {
                block
                    .items
                    .retain(|item| !matches!(item, ImplItem::Fn(method) if has_cfg_test(&method.attrs)));
                &block.attrs
            }
            Item::Const(item) => &item.attrs,
            Item::Fn(item) => &item.attrs,
            Item::Struct(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => return true,
        };
        !has_cfg_test(attributes)
    });
}

/// The identifiers and literals of a file, including those in macros. Comments are left out.
#[derive(Default)]
pub(crate) struct Words {
    pub(crate) identifiers: Vec<String>,
    /// Strings, byte strings and integers.
    pub(crate) literals: Vec<String>,
}

impl Words {
    pub(crate) fn of(file: &syn::File) -> Self {
        let mut words = Self::default();
        words.visit_file(file);
        words
    }

    fn add_tokens(&mut self, tokens: TokenStream) {
        for token in tokens {
            match token {
                // Inside a macro, a doc comment has become `#[doc = "..."]`.
                TokenTree::Group(group) if is_doc(group.stream()) => {}
                TokenTree::Group(group) => self.add_tokens(group.stream()),
                TokenTree::Ident(identifier) => self.visit_ident(&identifier),
                TokenTree::Literal(literal) => self.visit_lit(&Lit::new(literal)),
                TokenTree::Punct(_) => {}
            }
        }
    }
}

fn is_doc(tokens: TokenStream) -> bool {
    tokens.into_iter().take(2).map(|token| token.to_string()).eq(["doc", "="])
}

impl Visit<'_> for Words {
    fn visit_ident(&mut self, identifier: &syn::Ident) {
        self.identifiers.push(identifier.to_string());
    }

    fn visit_lit(&mut self, literal: &Lit) {
        match literal {
            Lit::Str(text) => self.literals.push(text.value()),
            Lit::ByteStr(bytes) => self.literals.push(String::from_utf8_lossy(&bytes.value()).into_owned()),
            Lit::Int(number) => self.literals.push(number.base10_digits().to_owned()),
            _ => {}
        }
    }

    fn visit_meta(&mut self, meta: &Meta) {
        match meta {
            _ if meta.path().is_ident("doc") => {}
            Meta::List(list) => self.add_tokens(list.tokens.clone()),
            _ => visit::visit_meta(self, meta),
        }
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        self.add_tokens(call.tokens.clone());
    }
}
