//! Evaluates Terraform's expressions. The evaluator of `hcl-rs` has neither unknown values nor Terraform's types.
//!
//! **Invariant:** a value is the one that Terraform finds, and [`Failure::Invalid`] means that Terraform fails too, because
//! `try` depends on that. Every other case is [`Failure::Unsure`].

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use hcl_edit::Decorated;
use hcl_edit::expr::{
    BinaryOp, BinaryOperator, Conditional, Expression, ForExpr, FuncCall, Object, ObjectKey, Traversal,
    TraversalOperator, UnaryOperator,
};
use hcl_edit::template::{Directive, Element, Strip, Template};

use super::functions;
use super::module::Module;
use super::types::{common_type, convert, mentions, ordered, type_of};
use crate::import::value::{Fields, NULL, Type, Value};

/// Expressions within expressions, including those of the locals and modules that they refer to.
const DEPTH_MAX: usize = 150;

pub type Outcome = Result<Value, Failure>;

/// Why an expression has no value.
#[derive(Debug)]
pub enum Failure {
    Invalid(String),
    Unsure(String),
}

/// What names in an expression refer to.
#[derive(Clone)]
pub struct Scope<'a> {
    module: Option<&'a Module<'a>>,
    depth: &'a Cell<usize>,
    /// `each`, `count` and the variables of loops, innermost last.
    names: Vec<(String, Value)>,
    /// Within `try` or `can`, where the failure of any part decides the result.
    is_tried: bool,
}

pub fn unsure<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Unsure(why.into()))
}

/// The value of an expression that may not refer to anything.
pub fn constant(expression: &Expression) -> Value {
    Scope { module: None, depth: &Cell::new(0), names: Vec::new(), is_tried: false }.value(expression)
}

impl From<Failure> for Value {
    fn from(failure: Failure) -> Self {
        let (Failure::Invalid(why) | Failure::Unsure(why)) = failure;
        Self::Unknown(why)
    }
}

impl<'a> Scope<'a> {
    pub fn of(module: &'a Module<'a>, depth: &'a Cell<usize>) -> Self {
        Self { module: Some(module), depth, names: Vec::new(), is_tried: false }
    }

    pub fn with(&self, name: &str, value: Value) -> Self {
        let mut inner = self.clone();
        inner.names.push((name.to_owned(), value));
        inner
    }

    /// The value of an expression; unknown if it has none.
    pub fn value(&self, expression: &Expression) -> Value {
        self.evaluate(expression).unwrap_or_else(Value::from)
    }

    /// The result may contain unknown values, but is not one itself.
    pub fn evaluate(&self, expression: &Expression) -> Outcome {
        if self.depth.get() >= DEPTH_MAX {
            return unsure("expressions are nested too deeply");
        }
        self.depth.set(self.depth.get() + 1);
        let outcome = self.dispatch(expression);
        self.depth.set(self.depth.get() - 1);
        known(outcome?)
    }

    fn dispatch(&self, expression: &Expression) -> Outcome {
        match expression {
            Expression::Null(_) => Ok(NULL),
            Expression::Bool(is) => Ok(Value::Bool(*is.value())),
            Expression::Number(number) => {
                let text = number.as_repr().map_or("", |text| &**text);
                Value::number(text).map_or_else(|| unsure(format!("the notation `{text}` is not supported")), Ok)
            }
            Expression::String(text) => Ok(Value::string(text.value())),
            Expression::Array(items) => {
                items.iter().map(|item| self.part(item)).collect::<Result<_, _>>().map(Value::Tuple)
            }
            Expression::Object(object) => self.object(object),
            Expression::StringTemplate(template) => match template.as_single_element() {
                Some(Element::Interpolation(only)) => self.evaluate(&only.expr),
                _ => self.template(template).map(|text| Value::string(&text)),
            },
            Expression::HeredocTemplate(heredoc) => self.template(&heredoc.template).map(|text| Value::string(&text)),
            Expression::Parenthesis(inner) => self.evaluate(inner.inner()),
            Expression::Variable(name) => match self.name(name.as_str()) {
                Some(value) => Ok(value.clone()),
                None => unsure(format!("`{}` is not declared", name.as_str())),
            },
            Expression::Conditional(conditional) => self.conditional(conditional),
            Expression::FuncCall(call) => self.call(call),
            Expression::Traversal(traversal) => self.traversal(traversal),
            Expression::UnaryOp(unary) => match unary.operator.value() {
                UnaryOperator::Not => self.boolean(&unary.expr).map(|is| Value::Bool(!is)),
                UnaryOperator::Neg => match integer(&self.evaluate(&unary.expr)?)? {
                    0 => unsure("negative zero is not supported"),
                    number => Ok(Value::integer(-i128::from(number))),
                },
            },
            Expression::BinaryOp(binary) => self.binary(binary),
            Expression::ForExpr(each) => self.for_each(each),
        }
    }

    /// An element of a collection. The others remain useful if it is unknown.
    fn part(&self, expression: &Expression) -> Outcome {
        match self.evaluate(expression) {
            Err(Failure::Unsure(why)) if !self.is_tried => Ok(Value::Unknown(why)),
            outcome => outcome,
        }
    }

    fn name(&self, name: &str) -> Option<&Value> {
        self.names.iter().rev().find(|(other, _)| other == name).map(|(_, value)| value)
    }

    fn boolean(&self, expression: &Expression) -> Result<bool, Failure> {
        boolean(&self.evaluate(expression)?)
    }

    fn object(&self, object: &Object) -> Outcome {
        let mut fields = Fields::new();
        for (key, value) in object.iter() {
            let key = match key {
                ObjectKey::Ident(name) => name.as_str().to_owned(),
                ObjectKey::Expression(key) => text(&self.evaluate(key)?)?.to_owned(),
            };
            fields.insert(key, self.part(value.expr())?);
        }
        Ok(Value::Object(Rc::new(fields)))
    }

    fn template(&self, template: &Template) -> Result<String, Failure> {
        let unstripped = |strips: &[Strip]| match strips.iter().all(|strip| *strip == Strip::None) {
            true => Ok(()),
            false => unsure("`~` in templates is not supported"),
        };
        let mut result = String::new();
        for element in template.iter() {
            match element {
                Element::Literal(literal) => result.push_str(literal.value()),
                Element::Interpolation(one) => {
                    unstripped(&[one.strip])?;
                    result.push_str(text(&self.evaluate(&one.expr)?)?);
                }
                Element::Directive(directive) => match &**directive {
                    Directive::If(choice) => {
                        let otherwise = choice.else_expr.as_ref();
                        let middle = otherwise.map_or(Strip::None, |otherwise| otherwise.strip);
                        unstripped(&[choice.if_expr.strip, middle, choice.endif_expr.strip])?;
                        if self.boolean(&choice.if_expr.cond_expr)? {
                            result.push_str(&self.template(&choice.if_expr.template)?);
                        } else if let Some(otherwise) = otherwise {
                            result.push_str(&self.template(&otherwise.template)?);
                        }
                    }
                    Directive::For(each) => {
                        unstripped(&[each.for_expr.strip, each.endfor_expr.strip])?;
                        let each = &each.for_expr;
                        let key = each.key_var.as_ref().map(|key| key.as_str());
                        for scope in self.rounds(&each.collection_expr, key, each.value_var.as_str())? {
                            result.push_str(&scope.template(&each.template)?);
                        }
                    }
                },
            }
        }
        Ok(result)
    }

    fn conditional(&self, conditional: &Conditional) -> Outcome {
        let (chosen, other) = match self.boolean(&conditional.cond_expr)? {
            true => (&conditional.true_expr, &conditional.false_expr),
            false => (&conditional.false_expr, &conditional.true_expr),
        };
        let chosen = self.evaluate(chosen)?;
        // The result is converted to a type that fits both branches.
        match self.evaluate(other) {
            Ok(Value::Null(Type::Any)) => Ok(chosen),
            Ok(other) if chosen == NULL => Ok(Value::Null(type_of(&other))),
            Ok(other) => convert(&chosen, &common_type([&chosen, &other])?),
            Err(Failure::Invalid(_)) if is_reference(other) => Ok(chosen),
            Err(_) if !self.is_tried && matches!(chosen, Value::String(_) | Value::Id(_)) => Ok(chosen),
            Err(_) if !self.is_tried && chosen.is_null() => Ok(Value::Null(Type::Unknown)),
            Err(Failure::Invalid(why) | Failure::Unsure(why)) => unsure(why),
        }
    }

    fn call(&self, call: &FuncCall) -> Outcome {
        let name = call.name.name.as_str();
        let (Some(module), false) = (self.module, call.name.is_namespaced()) else {
            return unsure(format!("the function `{name}` is not supported here"));
        };
        if matches!(name, "try" | "can") && !call.args.expand_final() {
            let tried = Self { is_tried: true, ..self.clone() };
            let mut outcomes = call.args.iter().map(|argument| tried.evaluate(argument));
            return match (name, outcomes.find(|outcome| !matches!(outcome, Err(Failure::Invalid(_))))) {
                ("can", _) if call.args.len() != 1 => unsure("`can` takes one argument"),
                ("can", Some(Ok(_))) => Ok(Value::Bool(true)),
                ("can", None) => Ok(Value::Bool(false)),
                (_, Some(outcome)) => outcome,
                (_, None) => Err(Failure::Invalid("no argument of `try` has a value".to_owned())),
            };
        }
        let mut arguments: Vec<Value> = call.args.iter().map(|one| self.evaluate(one)).collect::<Result<_, _>>()?;
        if call.args.expand_final()
            && let Some(last) = arguments.pop()
        {
            for item in ordered(&last)? {
                arguments.push(known(item.clone())?);
            }
        }
        functions::call(name, &arguments, module.root())
    }

    fn traversal(&self, traversal: &Traversal) -> Outcome {
        let operators = &traversal.operators[..];
        let root = traversal.expr.as_variable().map(|root| root.as_str()).filter(|root| self.name(root).is_none());
        let (Some(root), Some(module)) = (root, self.module) else {
            return self.follow(self.evaluate(&traversal.expr)?, operators);
        };
        let length = if root == "data" { 2 } else { 1 };
        let names = operators.iter().take(length).map_while(|operator| match operator.value() {
            TraversalOperator::GetAttr(name) => Some(name.as_str()),
            _ => None,
        });
        let path: Vec<&str> = [root].into_iter().chain(names).collect();
        self.follow(module.get(&path.join(".")), &operators[path.len() - 1..])
    }

    fn follow(&self, value: Value, operators: &[Decorated<TraversalOperator>]) -> Outcome {
        let mut value = known(value)?;
        for (at, operator) in operators.iter().enumerate() {
            let rest = &operators[at + 1..];
            value = known(match operator.value() {
                TraversalOperator::GetAttr(name) if value.items().is_some() => {
                    return Err(Failure::Invalid(format!("a list has no attribute `{}`", name.as_str())));
                }
                TraversalOperator::GetAttr(name) => index(&value, &Value::string(name.as_str()))?,
                TraversalOperator::Index(key) => index(&value, &self.evaluate(key)?)?,
                TraversalOperator::LegacyIndex(number) => index(&value, &Value::integer(*number.value()))?,
                TraversalOperator::FullSplat(_) => return self.splat(&value, rest),
                TraversalOperator::AttrSplat(_) => {
                    let is_dotted = |one: &&Decorated<TraversalOperator>| {
                        matches!(one.value(), TraversalOperator::GetAttr(_) | TraversalOperator::LegacyIndex(_))
                    };
                    let (inside, after) = rest.split_at(rest.iter().take_while(is_dotted).count());
                    return self.follow(self.splat(&value, inside)?, after);
                }
            })?;
        }
        Ok(value)
    }

    fn splat(&self, value: &Value, operators: &[Decorated<TraversalOperator>]) -> Outcome {
        let items = match value {
            Value::Null(Type::List(_) | Type::Set(_) | Type::Tuple(_) | Type::Unknown) => {
                return unsure("`[*]` is applied to a null list");
            }
            Value::List(_, items) | Value::Set(_, items)
                if self.is_tried && items.is_empty() && !operators.is_empty() =>
            {
                return unsure("Terraform also checks what follows `[*]` on an empty list");
            }
            Value::Set(..) => ordered(value)?,
            _ => value.each(),
        };
        let items = items.iter().map(|item| self.follow(item.clone(), operators)).collect::<Result<Rc<[_]>, _>>()?;
        Ok(match value {
            Value::List(of, _) | Value::Set(of, _) if operators.is_empty() => Value::List(of.clone(), items),
            Value::List(..) | Value::Set(..) => Value::List(items.first().map_or(Type::Unknown, type_of), items),
            _ => Value::Tuple(items),
        })
    }

    fn binary(&self, binary: &BinaryOp) -> Outcome {
        let operator = *binary.operator.value();
        let (left, right) = (self.evaluate(&binary.lhs_expr), self.evaluate(&binary.rhs_expr));
        if matches!(operator, BinaryOperator::And | BinaryOperator::Or) {
            let decisive = operator == BinaryOperator::Or;
            return match (left, right) {
                (Ok(left), Ok(right)) => {
                    let both = [boolean(&left)?, boolean(&right)?];
                    Ok(Value::Bool(if both.contains(&decisive) { decisive } else { !decisive }))
                }
                // Only newer versions ignore an error on the right, which matters if it can be caught.
                (Ok(Value::Bool(left)), Err(_)) if left == decisive && !self.is_tried => Ok(Value::Bool(decisive)),
                (Err(failure), _) | (_, Err(failure)) => known(failure.into()),
            };
        }
        let (left, right) = (left?, right?);
        if matches!(operator, BinaryOperator::Eq | BinaryOperator::NotEq) {
            return Ok(Value::Bool(equal(&left, &right)? == (operator == BinaryOperator::Eq)));
        }
        let (left, right) = (i128::from(integer(&left)?), i128::from(integer(&right)?));
        Ok(match operator {
            BinaryOperator::Less => Value::Bool(left < right),
            BinaryOperator::LessEq => Value::Bool(left <= right),
            BinaryOperator::Greater => Value::Bool(left > right),
            BinaryOperator::GreaterEq => Value::Bool(left >= right),
            BinaryOperator::Plus => Value::integer(left + right),
            BinaryOperator::Minus => Value::integer(left - right),
            BinaryOperator::Mul if left >= 0 && right >= 0 || left * right != 0 => Value::integer(left * right),
            BinaryOperator::Div if right > 0 && left % right == 0 => Value::integer(left / right),
            BinaryOperator::Mod if left >= 0 && right > 0 => Value::integer(left % right),
            _ => return unsure(format!("`{left} {operator} {right}` is not supported")),
        })
    }

    fn for_each(&self, each: &ForExpr) -> Outcome {
        let mut items = Vec::new();
        let mut groups: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        let key = each.intro.key_var.as_ref().map(|key| key.as_str());
        let rounds = self.rounds(&each.intro.collection_expr, key, each.intro.value_var.as_str())?;
        if self.is_tried && rounds.is_empty() && each.cond.is_some() {
            return unsure("Terraform also checks the condition of an empty loop");
        }
        for scope in rounds {
            if let Some(condition) = &each.cond
                && !scope.boolean(&condition.expr)?
            {
                continue;
            }
            let into = match &each.key_expr {
                Some(key) => groups.entry(text(&scope.evaluate(key)?)?.to_owned()).or_default(),
                None => &mut items,
            };
            into.push(scope.part(&each.value_expr)?);
        }
        if each.key_expr.is_none() {
            return Ok(Value::tuple(items));
        }
        let field = |(key, mut values): (String, Vec<Value>)| match values.len() {
            _ if each.grouping => Ok((key, Value::tuple(values))),
            1 => Ok((key, values.remove(0))),
            _ => Err(Failure::Invalid(format!("a loop produces the key `{key}` twice"))),
        };
        groups.into_iter().map(field).collect::<Result<Fields, _>>().map(Value::object)
    }

    /// A scope for each element of a collection.
    fn rounds(&self, collection: &Expression, key: Option<&str>, value: &str) -> Result<Vec<Self>, Failure> {
        let collection = self.evaluate(collection)?;
        if collection.items().is_some() {
            ordered(&collection)?;
        }
        let scope = |(index, item): (Value, Value)| match key {
            Some(key) => self.with(key, index).with(value, item),
            None => self.with(value, item),
        };
        Ok(entries(&collection)?.into_iter().map(scope).collect())
    }
}

/// The keys and elements of a collection. Those of a set may be in any order.
pub fn entries(collection: &Value) -> Result<Vec<(Value, Value)>, Failure> {
    match collection {
        Value::Set(_, items) => Ok(items.iter().map(|item| (item.clone(), item.clone())).collect()),
        Value::Tuple(items) | Value::List(_, items) => {
            Ok((0u32..).map(Value::integer).zip(items.iter().cloned()).collect())
        }
        Value::Object(fields) | Value::Map(_, fields) => {
            Ok(fields.iter().map(|(key, item)| (Value::string(key), item.clone())).collect())
        }
        Value::Null(_) => Err(Failure::Invalid("cannot loop over null".to_owned())),
        _ => expected(collection, "a collection"),
    }
}

pub fn index(collection: &Value, key: &Value) -> Outcome {
    let missing = |key: &str| Failure::Invalid(format!("there is no element or attribute `{key}`"));
    match collection {
        Value::Tuple(items) | Value::List(_, items) => {
            let at = integer(key)?;
            usize::try_from(at).ok().and_then(|at| items.get(at)).cloned().ok_or_else(|| missing(&at.to_string()))
        }
        Value::Object(fields) | Value::Map(_, fields) => {
            let key = text(key)?;
            fields.get(key).cloned().ok_or_else(|| missing(key))
        }
        Value::Resource(fields) => {
            let key = text(key)?;
            fields.get(key).cloned().map_or_else(|| unsure(format!("`{key}` is not known until it is deployed")), Ok)
        }
        Value::Unknown(why) => unsure(why),
        _ => Err(missing(text(key)?)),
    }
}

pub fn equal(left: &Value, right: &Value) -> Result<bool, Failure> {
    let is_unknown = |value: &Value| matches!(value, Value::Unknown(_));
    if (left.is_null() || right.is_null()) && !is_unknown(left) && !is_unknown(right) {
        return Ok(left.is_null() && right.is_null());
    }
    if let Some(why) = left.doubt().or_else(|| right.doubt()) {
        return unsure(why);
    }
    let is_plain = |value: &Value| {
        let of = type_of(value);
        !mentions(&of, &Type::Any) && !mentions(&of, &Type::Unknown) && !has_unordered_set(value)
    };
    match is_plain(left) && is_plain(right) {
        true => Ok(left == right),
        false => unsure("comparing these collections is not supported"),
    }
}

pub fn text(value: &Value) -> Result<&str, Failure> {
    match value {
        Value::Null(_) => Err(Failure::Invalid("expected a string, found null".to_owned())),
        _ => value.text().map_or_else(|| expected(value, "a string"), Ok),
    }
}

pub fn integer(value: &Value) -> Result<i64, Failure> {
    let number = convert(value, &Type::Number)?;
    number.text().and_then(|text| text.parse().ok()).map_or_else(|| expected(value, "a whole number"), Ok)
}

pub fn boolean(value: &Value) -> Result<bool, Failure> {
    match convert(value, &Type::Bool)? {
        Value::Bool(is) => Ok(is),
        _ => expected(value, "true or false"),
    }
}

pub fn expected<T>(found: &Value, what: &str) -> Result<T, Failure> {
    unsure(found.doubt().unwrap_or_else(|| format!("expected {what}")))
}

fn known(value: Value) -> Outcome {
    match value {
        Value::Unknown(why) => unsure(why),
        value => Ok(value),
    }
}

/// Returns true for `a.b[0]` and the like, which have no type if they fail.
fn is_reference(expression: &Expression) -> bool {
    let is_splat = |operator: &Decorated<TraversalOperator>| {
        matches!(operator.value(), TraversalOperator::AttrSplat(_) | TraversalOperator::FullSplat(_))
    };
    expression.as_traversal().is_some_and(|one| one.expr.is_variable() && !one.operators.iter().any(is_splat))
}

fn has_unordered_set(value: &Value) -> bool {
    let mut inner = value.items().into_iter().flatten().chain(value.fields().into_iter().flat_map(Fields::values));
    matches!(value, Value::Set(..)) && ordered(value).is_err() || inner.any(has_unordered_set)
}
