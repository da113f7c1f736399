//! Walks the parse tree: control flow, variables, fields, and the arguments of calls.

use std::rc::Rc;

use crate::ast::{Block, Command, Node, NodeKind, Operand, Pipeline, Templates, Term, Variable};
use crate::functions::{self, Call, Function, Parameter};
use crate::limits::MAX_CALL_DEPTH;
use crate::runtime::{EvalError, Runtime};
use crate::text::{self, Buffer};
use crate::value::{ElementType, Value};
use crate::{Host, Inputs, MissingKey, NO_VALUE, OffsetError, format, strict};

type Result<T> = std::result::Result<T, OffsetError>;

/// Attaches a source offset to an error.
trait AtOffset<T> {
    fn at_offset(self, offset: usize) -> Result<T>;
}

impl<T> AtOffset<T> for std::result::Result<T, EvalError> {
    fn at_offset(self, offset: usize) -> Result<T> {
        self.map_err(|(EvalError::Invalid(message) | EvalError::Limit(message))| {
            OffsetError::new(offset, message)
        })
    }
}

/// The control flow outcome of executing a block's body.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BodyExit {
    Completed,
    Break,
    Continue,
}

/// The arguments of a command: the explicit ones, then the result of the previous command.
#[derive(Default)]
struct Arguments<'a> {
    explicit: &'a [Operand],
    piped: Option<Value>,
}

impl Arguments<'_> {
    fn len(&self) -> usize {
        self.explicit.len() + usize::from(self.piped.is_some())
    }
}

struct Executor<'a> {
    templates: &'a Templates,
    runtime: &'a Runtime<'a>,
    variables: Vec<(Variable, Value)>,
    depth: usize,
    output: Buffer,
    is_strict: bool,
    host: Option<Host>,
    /// Whether the last action printed a number or a boolean.
    printed_scalar: bool,
}

pub(crate) fn render(templates: &Templates, data: &serde_json::Value, inputs: Inputs<'_>) -> Result<String> {
    execute(templates, data, Some(inputs), None).map(|(output, _)| output)
}

pub(crate) fn evaluate_strictly(
    templates: &Templates,
    data: &serde_json::Value,
) -> Result<serde_json::Value> {
    let (output, printed_scalar) = execute(templates, data, None, None)?;
    let is_one_action = matches!(
        templates.get(&b""[..]).map(Vec::as_slice),
        Some([Node {
            kind: NodeKind::Action(_),
            ..
        }])
    );
    let scalar = (is_one_action && printed_scalar).then(|| serde_json::from_str(&output).ok());
    Ok(scalar.flatten().unwrap_or(output.into()))
}

/// Executes the main template, and returns the output and [`Executor::printed_scalar`]. Without `inputs` and `host`, the
/// template runs in [`strict`] mode.
pub(crate) fn execute(
    templates: &Templates,
    data: &serde_json::Value,
    inputs: Option<Inputs<'_>>,
    host: Option<Host>,
) -> Result<(String, bool)> {
    let fixed_inputs = Inputs {
        now: jiff::Timestamp::UNIX_EPOCH,
        random: &|bytes| bytes.fill(0),
    };
    let (runtime, data) = Runtime::new(data, inputs.unwrap_or(fixed_inputs), host).at_offset(0)?;
    let mut executor = Executor {
        templates,
        runtime: &runtime,
        variables: Vec::new(),
        depth: 0,
        output: Buffer::default(),
        is_strict: inputs.is_none() && host.is_none(),
        host,
        printed_scalar: false,
    };
    executor.exec_template(b"", nil_as_missing(data), 0)?;
    let output = text::to_string_lossy(executor.output.bytes());
    text::check_string_length(output.len()).at_offset(0)?;
    Ok((output, executor.printed_scalar))
}

fn nil_as_missing(value: Value) -> Value {
    if value.is_nil() { Value::Missing } else { value }
}

impl Executor<'_> {
    fn enter_nested(&mut self, offset: usize) -> Result<()> {
        self.depth += 1;
        if self.depth > MAX_CALL_DEPTH {
            let message = format!(
                "templates, blocks and parentheses are nested deeper than the limit of {MAX_CALL_DEPTH}"
            );
            return Err(OffsetError::new(offset, message));
        }
        self.runtime.charge_steps(1).at_offset(offset)
    }

    fn exec_template(&mut self, name: &[u8], dot: Value, offset: usize) -> Result<()> {
        self.runtime.charge_scan(name.len()).at_offset(offset)?;
        let Some(body) = self.templates.get(name) else {
            return Err(OffsetError::new(
                offset,
                format!("template {:?} is not defined", text::to_string_lossy(name)),
            ));
        };
        let outer_variables = std::mem::replace(&mut self.variables, vec![(Variable::ROOT, dot.clone())]);
        self.exec_body(body, &dot, offset)?;
        self.variables = outer_variables;
        Ok(())
    }

    fn exec_body(&mut self, nodes: &[Node], dot: &Value, offset: usize) -> Result<BodyExit> {
        self.enter_nested(offset)?;
        let mut body_exit = BodyExit::Completed;
        for node in nodes {
            body_exit = self.exec_node(node, dot)?;
            if body_exit != BodyExit::Completed {
                break;
            }
        }
        self.depth -= 1;
        Ok(body_exit)
    }

    fn exec_node(&mut self, node: &Node, dot: &Value) -> Result<BodyExit> {
        self.runtime.charge_steps(1).at_offset(node.offset)?;
        match &node.kind {
            NodeKind::Text(text) => self.output.push(text).at_offset(node.offset)?,
            NodeKind::Action(pipeline) => self.exec_action(pipeline, dot)?,
            NodeKind::Template(name, pipeline) => {
                let data = match pipeline {
                    Some(pipeline) => self.eval_pipeline(pipeline, dot)?,
                    None => Value::Missing,
                };
                self.exec_template(name, data, node.offset)?;
            }
            NodeKind::If(block) | NodeKind::With(block) | NodeKind::Range(block) => {
                let outer_variable_count = self.variables.len();
                let body_exit = match node.kind {
                    NodeKind::Range(_) => self.exec_range(block, dot),
                    _ => self.exec_conditional(node, block, dot),
                };
                self.variables.truncate(outer_variable_count);
                return body_exit;
            }
            NodeKind::Break => return Ok(BodyExit::Break),
            NodeKind::Continue => return Ok(BodyExit::Continue),
        }
        Ok(BodyExit::Completed)
    }

    fn exec_action(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<()> {
        match self.eval_pipeline(pipeline, dot)? {
            _ if !pipeline.variables.is_empty() => Ok(()),
            Value::Missing if self.is_strict => Err("the expression has no value".into()),
            Value::Missing => self.output.push(NO_VALUE),
            value => {
                self.printed_scalar =
                    value.as_integer().is_some() || matches!(value, Value::Bool(_) | Value::Float(_));
                format::write(self.runtime, &mut self.output, &value)
            }
        }
        .at_offset(pipeline.offset)
    }

    fn exec_conditional(&mut self, node: &Node, block: &Block, dot: &Value) -> Result<BodyExit> {
        for (condition, body) in &block.branches {
            let value = self.eval_pipeline(condition, dot)?;
            if value.is_truthy() {
                let dot = if matches!(node.kind, NodeKind::With(_)) {
                    &value
                } else {
                    dot
                };
                return self.exec_body(body, dot, node.offset);
            }
        }
        self.exec_body(&block.else_body, dot, node.offset)
    }

    fn exec_range(&mut self, block: &Block, dot: &Value) -> Result<BodyExit> {
        let (pipeline, body) = &block.branches[0];
        let value = self.eval_pipeline(pipeline, dot)?;
        let outer_variable_count = self.variables.len();
        let mut is_empty = true;
        for (key, item) in self
            .iterate(&value, pipeline.variables.len())
            .at_offset(pipeline.offset)?
        {
            is_empty = false;
            let values = [&key, &item].into_iter().skip(2 - pipeline.variables.len());
            for (variable, value) in pipeline.variables.iter().zip(values) {
                *self.variable_mut(*variable, pipeline.offset)? = value.clone();
            }
            let body_exit = self.exec_body(body, &item, pipeline.offset)?;
            self.variables.truncate(outer_variable_count);
            if body_exit == BodyExit::Break {
                break;
            }
        }
        // In Go a break in the else part ends only that part, while a continue reaches the loop around it.
        if is_empty && self.exec_body(&block.else_body, dot, pipeline.offset)? == BodyExit::Continue {
            return Ok(BodyExit::Continue);
        }
        Ok(BodyExit::Completed)
    }

    fn iterate(
        &self,
        value: &Value,
        variable_count: usize,
    ) -> std::result::Result<Box<dyn Iterator<Item = (Value, Value)>>, EvalError> {
        fn integer_items<T>(
            range: impl Iterator<Item = T>,
            to_value: fn(T) -> Value,
        ) -> impl Iterator<Item = (Value, Value)> {
            range.map(move |number| (Value::Nil, to_value(number)))
        }
        Ok(match value {
            Value::Missing => Box::new(std::iter::empty()),
            Value::List(list) => {
                let list = Rc::clone(list);
                Box::new((0..list.items.len()).map(move |i| (Value::Int(i as i64), list.items[i].clone())))
            }
            Value::Dict(dict) => {
                let entries = self.runtime.snapshot_entries(dict)?;
                Box::new(
                    entries
                        .into_iter()
                        .map(|(key, value)| (Value::String(key), value)),
                )
            }
            _ if value.as_integer().is_some() && variable_count > 1 => {
                return Err("a range over an integer has one variable".into());
            }
            Value::Int(end) => Box::new(integer_items(0..*end, Value::Int)),
            Value::Int64(end) => Box::new(integer_items(0..*end, Value::Int64)),
            Value::Uint8(end) => Box::new(integer_items(0..*end, Value::Uint8)),
            Value::Uint64(end) => Box::new(integer_items(0..*end, Value::Uint64)),
            _ => return Err(format!("cannot range over {}", value.describe_type()).into()),
        })
    }

    fn variable_mut(&mut self, variable: Variable, offset: usize) -> Result<&mut Value> {
        self.runtime.charge_scan(self.variables.len()).at_offset(offset)?;
        let entry = self
            .variables
            .iter_mut()
            .rfind(|(declared, _)| *declared == variable);
        let (_, value) =
            entry.ok_or_else(|| OffsetError::new(offset, "the variable has not been declared with :="))?;
        Ok(value)
    }

    fn eval_pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value> {
        let mut piped = None;
        for Command { head, arguments } in &pipeline.commands {
            if matches!(head.term, Term::Nil) {
                return Err(OffsetError::new(head.offset, "nil is not a command"));
            }
            let explicit = arguments;
            piped = Some(nil_as_missing(self.eval_operand(
                head,
                Arguments { explicit, piped },
                dot,
            )?));
        }
        let value = piped.unwrap_or(Value::Missing);
        for variable in &pipeline.variables {
            if pipeline.is_assignment {
                *self.variable_mut(*variable, pipeline.offset)? = value.clone();
            } else {
                self.variables.push((*variable, value.clone()));
            }
        }
        Ok(value)
    }

    /// Evaluates an operand. The arguments go to its last field, or to its term if it has no fields.
    fn eval_operand(&mut self, operand: &Operand, arguments: Arguments<'_>, dot: &Value) -> Result<Value> {
        self.runtime.charge_steps(1).at_offset(operand.offset)?;
        let Some((last, path)) = operand.fields.split_last() else {
            return self.eval_term(operand, arguments, dot);
        };
        let mut value = self.eval_term(operand, Arguments::default(), dot)?;
        for name in path {
            value = self.eval_field(value, name, Arguments::default(), dot, operand.offset)?;
        }
        self.eval_field(value, last, arguments, dot, operand.offset)
    }

    fn eval_term(&mut self, operand: &Operand, arguments: Arguments<'_>, dot: &Value) -> Result<Value> {
        let offset = operand.offset;
        match &operand.term {
            Term::Function(function) if matches!(function.name, "and" | "or") && arguments.len() > 0 => {
                self.short_circuit(function.name == "or", arguments, dot)
            }
            Term::Function(function) => self.call(function, Vec::new(), arguments, dot, offset),
            _ if arguments.len() > 0 => Err(OffsetError::new(offset, "only a function can take arguments")),
            Term::Dot => Ok(dot.clone()),
            Term::Nil => Ok(Value::Nil),
            Term::Bool(value) => Ok(Value::Bool(*value)),
            Term::Int(value) => Ok(Value::Int(*value)),
            Term::Float(value) => Ok(Value::Float(*value)),
            Term::LargeUint(_) => Err(OffsetError::new(offset, "the number overflows int")),
            Term::String(text) => self
                .runtime
                .charge_memory(text.len())
                .map(|()| Value::string(text))
                .at_offset(offset),
            Term::Variable(variable) => self.variable_mut(*variable, offset).cloned(),
            Term::Pipeline(pipeline) => {
                self.enter_nested(offset)?;
                let value = self.eval_pipeline(pipeline, dot);
                self.depth -= 1;
                value
            }
        }
    }

    fn eval_field(
        &mut self,
        receiver: Value,
        name: &str,
        arguments: Arguments<'_>,
        dot: &Value,
        offset: usize,
    ) -> Result<Value> {
        self.runtime.charge_scan(name.len()).at_offset(offset)?;
        if let Some(method) = functions::method(&receiver, name) {
            return self.call(method, vec![receiver], arguments, dot, offset);
        }
        let message = match receiver {
            Value::Missing => return Ok(Value::Missing),
            Value::Dict(_) if arguments.len() > 0 => {
                format!(".{name} is a key, and only a function can take arguments")
            }
            Value::Dict(dict) => match dict.get(name.as_bytes()) {
                None if self.is_strict || self.host.is_some_and(|it| it.missing_key == MissingKey::Error) => {
                    strict::missing_key_message(name.as_bytes())
                }
                None if dict.element_type == ElementType::String
                    && self.host.is_some_and(|it| it.missing_key == MissingKey::Zero) =>
                {
                    return Ok(Value::string(""));
                }
                entry => return Ok(entry.unwrap_or(Value::Missing)),
            },
            Value::Nil => format!("cannot read .{name} of null"),
            _ => format!("cannot read .{name} of {}", receiver.type_name()),
        };
        Err(OffsetError::new(offset, message))
    }

    /// Evaluates `and` or `or`: returns the first argument whose truth value is `stop_at`, or else the last one.
    fn short_circuit(&mut self, stop_at: bool, arguments: Arguments<'_>, dot: &Value) -> Result<Value> {
        let mut value = Value::Missing;
        for operand in arguments.explicit {
            value = self.eval_operand(operand, Arguments::default(), dot)?;
            if value.is_truthy() == stop_at {
                return Ok(value);
            }
        }
        Ok(arguments.piped.unwrap_or(value))
    }

    /// Calls a function or a method. For a method, `values` starts with the receiver.
    fn call(
        &mut self,
        function: &Function,
        mut values: Vec<Value>,
        arguments: Arguments<'_>,
        dot: &Value,
        offset: usize,
    ) -> Result<Value> {
        function.check_argument_count(arguments.len()).at_offset(offset)?;
        for (index, operand) in arguments.explicit.iter().enumerate() {
            let value = match coerce_literal(&operand.term, function.parameter(index)) {
                Some(value) => value,
                None => self.eval_operand(operand, Arguments::default(), dot)?,
            };
            values.push(
                function
                    .check_argument(self.runtime, index, value)
                    .at_offset(operand.offset)?,
            );
        }
        if let Some(value) = arguments.piped {
            values.push(
                function
                    .check_argument(self.runtime, arguments.explicit.len(), value)
                    .at_offset(offset)?,
            );
        }
        if self.is_strict {
            strict::check_call(function.name, &values).at_offset(offset)?;
        } else if self.host.is_some() {
            strict::check_deterministic(function.name).at_offset(offset)?;
        }
        let result = function
            .call(&Call::new(self.runtime, &values))
            .at_offset(offset)?;
        match (self.host, &result) {
            (Some(host), Value::String(arguments)) if functions::of_host(function.name).is_some() => {
                let arguments: Vec<_> = serde_json::from_slice(arguments).unwrap_or_default();
                let result =
                    (host.call)(function.name, &arguments).map_err(|it| OffsetError::new(offset, it))?;
                self.runtime.convert_json(&result, |_| None, 0).at_offset(offset)
            }
            _ => Ok(result),
        }
    }
}

/// Converts a literal argument to the parameter's type, as Go does with an untyped constant. Returns `None` if no
/// conversion applies.
fn coerce_literal(term: &Term, parameter: Parameter) -> Option<Value> {
    match (term, parameter) {
        (&Term::Float(value), Parameter::Int) if value as i64 as f64 == value => {
            Some(Value::Int(value as i64))
        }
        (&Term::Int(value), Parameter::Float) => Some(Value::Float(value as f64)),
        (&Term::LargeUint(value), Parameter::Float) => Some(Value::Float(value)),
        (Term::Nil, Parameter::Dict) => Some(Value::Missing),
        _ => None,
    }
}
