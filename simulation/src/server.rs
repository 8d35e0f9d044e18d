//! Runs Redis scripts in an embedded Lua 5.1 against a [`Database`].

use std::collections::BTreeMap;
use std::mem::take;

use mlua::{Function, IntoLua, Lua, Value, Variadic};

use crate::database::{Database, OUT_OF_MEMORY, Reply};

/// Rejects global variables, as Redis does.
const FORBID_GLOBALS: &str = "
    local function reject(_, name) error('access to global variable ' .. name) end
    setmetatable(_G, { __index = reject, __newindex = reject })";

/// A simulated Redis server.
pub struct Server {
    pub db: Database,
    lua: Lua,
    compiled_scripts: BTreeMap<String, Function>,
}

/// The script was rejected because the server has reached `maxmemory`.
#[derive(Debug, PartialEq)]
pub struct OutOfMemory;

impl Default for Server {
    fn default() -> Self {
        Self {
            db: Database::default(),
            lua: create_interpreter().expect("initialize Lua"),
            compiled_scripts: BTreeMap::new(),
        }
    }
}

impl Server {
    /// Runs a script that returns a string or an array of strings. Panics on a bug in the script.
    pub fn eval(
        &mut self,
        script: &str,
        keys: &[impl AsRef<str>],
        argv: &[impl AsRef<str>],
    ) -> Result<Vec<String>, OutOfMemory> {
        let keys: Vec<_> = keys.iter().map(AsRef::as_ref).collect();
        let argv: Vec<_> = argv.iter().map(AsRef::as_ref).collect();
        self.db.begin_script();
        // Lend the database to `redis.call` for the duration of the script.
        self.lua.set_app_data(take(&mut self.db));
        let reply = self.run(script, &keys, &argv);
        self.db = self.lua.remove_app_data().expect("the database was lent to Lua");
        match reply {
            Ok(reply) => Ok(reply),
            Err(error) if error.to_string().contains(OUT_OF_MEMORY) => Err(OutOfMemory),
            Err(error) => panic!("script failed for {argv:?}: {error}"),
        }
    }

    fn run(&mut self, script: &str, keys: &[&str], argv: &[&str]) -> mlua::Result<Vec<String>> {
        if !self.compiled_scripts.contains_key(script) {
            let function = self.lua.load(script).set_name("script").into_function()?;
            self.compiled_scripts.insert(script.to_owned(), function);
        }
        self.lua.globals().raw_set("KEYS", keys)?;
        self.lua.globals().raw_set("ARGV", argv)?;
        match self.compiled_scripts[script].call(())? {
            Value::Table(array) => {
                array.sequence_values().map(|value| Ok(stringify(&value?))).collect()
            }
            value => Ok(vec![stringify(&value)]),
        }
    }
}

fn create_interpreter() -> mlua::Result<Lua> {
    let lua = Lua::new();
    let call =
        lua.create_function(|lua, command| execute(lua, command).map_err(mlua::Error::runtime))?;
    let pcall = lua.create_function(|lua, command| match execute(lua, command) {
        Ok(reply) => reply.into_lua(lua),
        Err(error) => lua.create_table_from([("err", error)]).map(Value::Table),
    })?;
    let redis = lua.create_table_from([("call", call), ("pcall", pcall)])?;
    lua.globals().set("redis", redis)?;
    lua.load(FORBID_GLOBALS).exec()?;
    Ok(lua)
}

fn execute(lua: &Lua, command: Variadic<Value>) -> Result<Reply, &'static str> {
    let mut db = lua.app_data_mut::<Database>().expect("a script is running");
    db.execute(command.iter().map(stringify).collect())
}

fn stringify(value: &Value) -> String {
    match value {
        Value::String(string) => string.to_string_lossy(),
        Value::Integer(number) => number.to_string(),
        Value::Number(number) if number.fract() == 0.0 => format!("{number:.0}"),
        _ => panic!("expected a string or an integer, got {value:?}"),
    }
}

impl IntoLua for Reply {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        match self {
            Self::Nil => Ok(Value::Boolean(false)),
            Self::Integer(number) => number.into_lua(lua),
            Self::Bulk(string) => string.into_lua(lua),
            Self::Array(replies) => replies.into_lua(lua),
        }
    }
}
