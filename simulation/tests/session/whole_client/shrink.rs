//! Reduces a failing program to a short one that fails in the same way, and prints it.

use std::fmt::{self, Display};

use super::program::{Program, Step};

pub fn shrink(mut program: Program, still_fails: impl Fn(&Program) -> bool) -> Program {
    while let Some(smaller) = simplifications(&program).into_iter().find(&still_fails) {
        program = smaller;
    }
    program
}

fn simplifications(program: &Program) -> Vec<Program> {
    let mut simpler = Vec::new();
    for (index, task) in program.tasks.iter().enumerate() {
        let mut without_task = program.clone();
        without_task.tasks.remove(index);
        simpler.push(without_task);
        for steps in simplified_steps(&task.steps) {
            let mut changed = program.clone();
            changed.tasks[index].steps = steps;
            simpler.push(changed);
        }
    }
    simpler
}

/// Removes one step, replaces it with its body, or simplifies that body.
fn simplified_steps(steps: &[Step]) -> Vec<Vec<Step>> {
    let mut simpler = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        let replaced_by = |with: &[Step]| [&steps[..index], with, &steps[index + 1..]].concat();
        simpler.push(replaced_by(&[]));
        if !step.body.is_empty() {
            simpler.push(replaced_by(&step.body));
        }
        for body in simplified_steps(&step.body) {
            simpler.push(replaced_by(&[Step::new(step.action.clone(), body)]));
        }
    }
    simpler
}

impl Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let settings = Self {
            tasks: Vec::new(),
            ..*self
        };
        writeln!(f, "{settings:?}")?;
        for task in &self.tasks {
            writeln!(f, "task in client {}", task.client)?;
            write_steps(f, &task.steps, 2)?;
        }
        Ok(())
    }
}

fn write_steps(f: &mut fmt::Formatter, steps: &[Step], indent: usize) -> fmt::Result {
    for step in steps {
        writeln!(f, "{:indent$}{:?}", "", step.action)?;
        write_steps(f, &step.body, indent + 2)?;
    }
    Ok(())
}
