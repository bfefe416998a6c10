//! Parses the attributes in `=>{…}`, and applies them to the operand that they follow.

use super::parser::Parser;
use super::{Node, Proximity};
use crate::arguments::{keyword, parse_count, parse_weight};
use crate::{Result, unsupported};

#[derive(Default)]
pub struct Attributes {
    pub weight: Option<f64>,
    pub proximity: Option<Proximity>,
}

impl Parser<'_> {
    pub fn apply_attributes(&mut self, mut node: Option<Node>) -> Result<Option<Node>> {
        let vector = if let Some(Node::Near(clause, _)) = node { Some(clause) } else { None };
        let attributes = self.attributes(vector)?;
        if let Some(proximity) = attributes.proximity {
            self.count_condition()?;
            node = node.map(|node| node.with_proximity(proximity));
        }
        if let Some(weight) = attributes.weight {
            self.count_condition()?;
            node = node.map(|node| Node::Weighted(node.into(), weight));
        }
        Ok(node)
    }

    /// The attributes that are not returned belong to the `vector` clause.
    pub fn attributes(&mut self, vector: Option<usize>) -> Result<Attributes> {
        let mut attributes = Attributes::default();
        let has_attributes = self.input.eat_pair("=>", "{");
        while has_attributes && !self.input.eat("}") {
            self.input.require("$")?;
            let name = keyword(&self.input.word()?);
            self.input.require(":")?;
            let value = self.value()?;
            match (&*name, vector) {
                ("WEIGHT", _) => {
                    let Some(weight) = parse_weight(value) else { return self.input.expected("a weight") };
                    attributes.weight = Some(weight);
                }
                (_, Some(clause)) => self.vector_option(clause, &name, value)?,
                ("SLOP", _) => {
                    let slop = parse_count(value);
                    if slop.is_none() && value != b"-1" {
                        return self.input.expected("a number of words");
                    }
                    attributes.proximity.get_or_insert(self.request.proximity).slop = slop;
                }
                ("INORDER", _) => {
                    let is_ordered = match &*keyword(value) {
                        "TRUE" | "1" => true,
                        "FALSE" | "0" => false,
                        _ => return self.input.expected("true or false"),
                    };
                    attributes.proximity.get_or_insert(self.request.proximity).is_ordered = is_ordered;
                }
                _ => return unsupported("the attribute", name.as_bytes()),
            }
            self.input.eat(";");
        }
        Ok(attributes)
    }
}

impl Node {
    fn with_proximity(self, proximity: Proximity) -> Node {
        match self {
            Node::And(_) => Node::Close(self.into(), proximity),
            Node::Words(terms) if terms.len() > 1 && proximity.slop.is_some() => {
                let words = terms.map(|term| Node::Words(term..term + 1)).collect();
                Node::Close(Node::And(words).into(), Proximity { is_ordered: true, ..proximity })
            }
            other => other,
        }
    }

    /// Applies `SLOP` and `INORDER` to each intersection that has no such attribute.
    pub(super) fn with_default_proximity(self, proximity: Proximity) -> Node {
        if proximity == Proximity::default() {
            return self;
        }
        let apply = |child: Box<Node>| Box::new(child.with_default_proximity(proximity));
        let apply_to_all =
            |children: Vec<Node>| children.into_iter().map(|child| child.with_default_proximity(proximity)).collect();
        match self {
            Node::And(children) if children.len() > 1 => {
                Node::Close(Node::And(apply_to_all(children)).into(), proximity)
            }
            Node::Or(children) => Node::Or(apply_to_all(children)),
            Node::Not(child) => Node::Not(apply(child)),
            Node::Optional(child) => Node::Optional(apply(child)),
            Node::Weighted(child, weight) => Node::Weighted(apply(child), weight),
            other => other,
        }
    }
}
