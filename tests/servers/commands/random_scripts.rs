//! Generates random Lua scripts from a small grammar, for the comparison with Redis.
//!
//! In the templates, `E` stands for a random expression, and an LF for a random line break. No
//! template leaves a hole in a list, because the length of such a list depends on how Lua happens
//! to store it.

use kvstore::internals::base::Random;

use crate::common::pick;

/// Declares the variables and functions that the templates use.
const PROLOGUE: &str = "local a, b, t = ARGV[1], 2, { 4, '5', 6, x = 'y' }
    local function f(x, y) if y then return x, y end return y end
    local function show(value)
      if type(value) == 'table' then return '{' .. #value .. '}' end
      return type(value):sub(1, 3) .. (type(value) == 'function' and '' or tostring(value))
    end ";

/// Returns one more expression, and the variables that the statements may have changed.
const EPILOGUE: &str = "return { show(E), show(a), show(b), show(t), show(t.x) }";

/// The ways in which a line of Lua can end.
pub const LINE_BREAKS: [&str; 4] = ["\n", "\r\n", "\r", "\n\r"];

/// Expressions that contain no others.
#[rustfmt::skip]
const LEAVES: [&str; 23] = [
    "1", "-2", "2.5", "1e15", "0x10", "'7'", "' 3 '", "'text'", "''", "nil", "true",
    "false", "a", "b", "t", "t.x", "t[2]", "KEYS[1]", "ARGV[2]", "redis.call('GET', KEYS[1])",
    "([[\n\nx\n]])", "([=[x\n\n\ny]=])", "'x\\\ny'",
];

#[rustfmt::skip]
const EXPRESSIONS: [&str; 45] = [
    "E + E", "E - E", "E * E", "E / E", "E % E", "E ^ E", "E .. E", "E == E", "E ~= E", "E < E",
    "E <= E", "E > E", "E >= E", "E and E", "E or E", "E and E or E", "not E", "-E", "#E", "(E)",
    "(f(E, E))", "f(E)", "E + E * E", "E .. E .. E", "E - E - E", "math.floor(E)", "math.ceil(E)",
    "math.max(E, E)", "math.min(E, E, E)", "math.abs(E)", "tonumber(E)", "string.sub(E, E, E)",
    "string.format('%s|%5.1f|%-4d|%03d|%g', E, E, E, E, E)", "string.format('%.3s%%%2d', E, E)",
    "string.upper(E)", "string.len(E)", "#{ f(E, E) }", "({ E, E })[E]", "type(E)",
    "table.concat({ E, E }, E)", "table.concat({ 1, E, 3 }, E, 2, 3)", "tonumber(E, 16)",
    "(unpack({ 1, E, 3 }, 2))", "#{ f(1, E), x = E }", "'-0x1F' + E",
];

#[rustfmt::skip]
const STATEMENTS: [&str; 28] = [
    "a = E", "b = E", "a, b = b, E", "t[#t + 1] = E", "t.x = E", "t[not (E)] = E", "local a = E",
    "f(E, E)", "table.insert(t, (E))", "table.insert(t, 1, E or 0)", "b = table.remove(t)",
    "b = table.remove(t, 1)", "t[#t] = nil", "t = { E or 1, ['x'] = E, E or 2; }",
    "if E then a = E elseif E then b = E else t.x = E end",
    "for i = 1, 3 do if i == b then break end a = E end", "for i = 3, 1, -0.5 do b = i a = E end",
    "for key, value in ipairs(t) do b = value a = E end",
    "b = 0 for _ in pairs(t) do b = b + 1 end", "f = function(x) return E, x end",
    "do local b = E a = b end", "a = { f(E) }", "while b do b = nil a = E end",
    "redis.pcall('SET', KEYS[1], E)", "a, t.x, b = E, E", "t.x, t[a == b], t.x = f(E, E)",
    "-- a = 0\nb = E", "--[[\na = 0\n]] b = E",
];

/// Returns a script with up to three random statements. It expects one key and two arguments.
pub fn generate_script(random: &mut Random) -> String {
    const STATEMENT_DEPTH: u64 = 2;
    const RESULT_DEPTH: u64 = 3;

    let mut script = PROLOGUE.to_string();
    for _ in 0..random.below(4) {
        let statement = pick(random, &STATEMENTS);
        script += &expand(statement, STATEMENT_DEPTH, random);
        script += pick(random, &LINE_BREAKS);
    }
    script + &expand(EPILOGUE, RESULT_DEPTH, random)
}

/// Replaces each `E` in `template` with an expression that nests at most `depth` levels deep, and
/// each LF with one of the [`LINE_BREAKS`].
fn expand(template: &str, depth: u64, random: &mut Random) -> String {
    let mut text = String::new();
    for character in template.chars() {
        if character == '\n' {
            text += pick(random, &LINE_BREAKS);
            continue;
        }

        // `E` also occurs inside names such as `KEYS`.
        let is_inside_name = text.ends_with(|previous: char| previous.is_ascii_uppercase());
        if character != 'E' || is_inside_name {
            text.push(character);
            continue;
        }

        // The less depth remains, the more likely is a leaf.
        let choices: &[&str] = if random.below(4) < depth { &EXPRESSIONS } else { &LEAVES };
        let expression = pick(random, choices);
        text += &expand(expression, depth.saturating_sub(1), random);
    }
    text
}
