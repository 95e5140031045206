//! Long tables: their filter, their order and their pages. The broker sorts, so the order covers all pages.

use std::cmp::Ordering;

use maud::{Html, html};
use serde::Deserialize;
use varve_inspect::units::count;

use crate::widgets::{table_with_cells, url};

/// The rows of one page of a table.
const ROWS_MAX: usize = 100;

/// Which rows of a long table are shown.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Listing {
    pub(crate) filter: String,
    /// The heading of a column, after a dash if the largest value comes first.
    sort: String,
    /// From 0.
    page: usize,
}

impl Listing {
    pub(crate) fn accepts(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.filter.to_lowercase())
    }

    /// A table of these items. Its links keep the parameters in `kept`.
    pub(crate) fn table<'a, T>(
        &'a self,
        items: &'a [T],
        kept: &'a [(&'a str, &'a str)],
    ) -> Table<'a, T> {
        Table { listing: self, kept, items: items.iter().collect(), headings: Vec::new() }
    }

    pub(crate) fn rows<'a, T>(&self, all: &'a [T]) -> &'a [T] {
        all.chunks(ROWS_MAX).nth(self.page_of(all.len())).unwrap_or_default()
    }

    pub(crate) fn search_box(&self, label: &str) -> Html {
        html! {
            form.search role="search" {
                input type="search" name="filter" value=(self.filter) placeholder=(label) aria-label=(label);
                input type="hidden" name="sort" value=(self.sort);
            }
        }
    }

    /// Links to the other pages. They keep the parameters in `kept`.
    pub(crate) fn pager(&self, total: usize, kept: &[(&str, &str)]) -> Html {
        let page = self.page_of(total);
        let link =
            |page: usize| self.url(kept, &[("sort", &self.sort), ("page", &page.to_string())]);
        let end = total.min((page + 1) * ROWS_MAX);
        html! {
            @if total > ROWS_MAX {
                nav.pager aria-label="Pages" {
                    span.muted { (page * ROWS_MAX + 1) " to " (end) " of " (count(total as u64)) }
                    @if page > 0 { a.button href=(link(page - 1)) { "Previous" } }
                    @if end < total { a.button href=(link(page + 1)) { "Next" } }
                }
            }
        }
    }

    fn page_of(&self, total: usize) -> usize {
        self.page.min(total.saturating_sub(1) / ROWS_MAX)
    }

    fn url(&self, kept: &[(&str, &str)], changed: &[(&str, &str)]) -> String {
        url("", &[kept, &[("filter", &self.filter)], changed].concat())
    }

    /// A link that sorts by a column, or reverses its order. Numbers start with the largest.
    fn heading(&self, heading: &str, kept: &[(&str, &str)]) -> Html {
        let is_number = heading.starts_with('#');
        let name = heading.trim_start_matches('#');
        let order = self.order_of(name);
        let next = match (order, is_number) {
            (Some(Order::Ascending), _) | (None, true) => format!("-{name}"),
            (Some(Order::Descending), _) | (None, false) => name.to_owned(),
        };
        let state =
            order.map(|order| if order == Order::Ascending { "ascending" } else { "descending" });
        html! { th.number[is_number] scope="col" aria-sort=[state] { a href=(self.url(kept, &[("sort", &next)])) { (name) } } }
    }

    fn order_of(&self, name: &str) -> Option<Order> {
        match self.sort.strip_prefix('-') {
            Some(sorted) => (sorted == name).then_some(Order::Descending),
            None => (self.sort == name).then_some(Order::Ascending),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// Sorts the indexes of items. It is not generic, because each copy of a sort is large.
    fn sort(self, item_count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
        let mut indexes = Vec::from_iter(0..item_count);
        indexes.sort_by(|left, right| match self {
            Self::Ascending => compare(*left, *right),
            Self::Descending => compare(*right, *left),
        });
        indexes
    }
}

/// A table whose columns are added from left to right. Headings that start with `#` are over numbers.
pub(crate) struct Table<'a, T> {
    listing: &'a Listing,
    kept: &'a [(&'a str, &'a str)],
    items: Vec<&'a T>,
    headings: Vec<Html>,
}

impl<'a, T> Table<'a, T> {
    /// Adds a column by which the user can sort. Items with equal keys keep their order.
    pub(crate) fn sorted<K: Ord>(mut self, heading: &str, key: impl Fn(&'a T) -> K) -> Self {
        if let Some(order) = self.listing.order_of(heading.trim_start_matches('#')) {
            let keys: Vec<_> = self.items.iter().map(|item| key(item)).collect();
            let indexes = order.sort(keys.len(), &|left, right| keys[left].cmp(&keys[right]));
            self.items = indexes.into_iter().map(|index| self.items[index]).collect();
        }
        self.headings.push(self.listing.heading(heading, self.kept));
        self
    }

    pub(crate) fn unsorted(mut self, heading: &str) -> Self {
        self.headings.push(html! { th scope="col" { (heading) } });
        self
    }

    /// Shows the chosen page. `cells` returns those of one row.
    pub(crate) fn show(self, cells: impl Fn(&'a T) -> Html) -> Html {
        let headings = html! { @for heading in &self.headings { (heading) } };
        let rows = html! { @for item in self.listing.rows(&self.items) { tr { (cells(item)) } } };
        html! { (table_with_cells(headings, rows)) (self.listing.pager(self.items.len(), self.kept)) }
    }
}
