-- Corners of the manuals of Lua and of `EVAL`, one script to a line. See `scripts.rs`.
local i, a = 3, {} i, a[i] = i + 1, 20 return { i, a[3] or 0, a[4] or 0 }
local t = {} t.x, t.x = 1, 2 return t.x
local a = {} local b = a a, a.x = 1, 2 return b.x
local s, t = '', {} local f = function(n) s = s .. n end t[f(1) or 1], t.x = f(2), f(3) return s
local s = '' local f = function(n) s = s .. n end local t = { f(1), x = f(2), f(3) } return s
return { x = redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[1]) }
local function f() return 1, 2 end return { f(), f() }
local function f() return 1, 2 end return { f(), x = 3 }
local function f() return 1, 2 end return { f(), }
local function f() return 1, 2 end return { (f()) }
local function f() return 1, 2 end return { f() or 3 }
return { { [1] = 'a', 'b' }, { 'b', [1] = 'a' }, #{ 1, nil, 3 } }
local x = 'a' .. nil .. redis.call('SET', KEYS[1], 'evaluated')
return redis.call('GET', KEYS[1])
return { table.concat({ 'a', 'b', 'c' }, ',', 2, 3), table.concat({ 1, 2, 3 }, 0, '2') }
return { table.concat({ 'a', 'b' }, nil, nil, 1), table.concat({ 'a' }, '', 3, 2) }
return table.concat({ 'a', 'b' }, ',', 1, 3)
return table.concat('x')
return { unpack({ 1, 2, 3 }, 2) }
return { unpack({ 1, 2, 3 }, '2', 2.9) }
local t = { 1, 2 } table.insert(t, 5, 'x') return { #t, t[5] }
local t = { 1, 2 } table.insert(t, '1', 'x') return t
local t = { 1, 2 } table.insert(t, 0, 'x') return { t[0], t[1], t[2] }
local t = { 1, 2 } table.insert(t, nil, 2) return #t
local t = { 1, 2 } return { table.remove(t, '1'), table.remove(t, 3) == nil, #t }
return { tostring(tonumber('-0x10')), tostring(tonumber('- 1')), '-0X1f' + 1, 0x1e+1 }
return { tonumber('7', 8), tonumber('8', 8) == nil, tonumber(11, 2), tonumber('11', '2') }
return tostring(tonumber('-ff', 16)) .. tostring(tonumber('0xFFFFFFFFFFFFFFFFFFFF'))
return tonumber('11', 37)
return redis.error_reply('BUSY')
return redis.error_reply('-BUSY now')
return redis.error_reply('-BUSY now').err .. redis.error_reply('BUSY').err
return redis.error_reply(5)
return { err = 'BUSY' }
return { err = 'BUSY', ok = 'x' }
return { { err = 'IN A LIST' }, { ok = 'x y' }, { err = 5 } }
error({ err = 'BUSY' })
error(redis.error_reply('BUSY now'))
error('BUSY now', 0)
error()
return redis.pcall('INCR').err == nil
local r = redis.call('GET', KEYS[1]) if r.err then return 'error' end return r
local function f(n) if n == 0 then return 0 end return 1 + f(n - 1) end return f(15000)
return ('x').y == nil and #'abc' + 1
return #-1
return math.floor(2.5, 'x')
return 1 < '2'
for i = '1', 2 do return i end
for i, value in ipairs({ 1, nil, 3 }) do ARGV[1] = i .. value end return ARGV
local t = { 1, 2, x = 3 } for key in pairs(t) do t[key] = nil end return { #t, t.x == nil }
local t = {} for i = 1, 2 do t[i] = function() i = i + 1 return i end end return t[1]() + t[1]()
for i = 1, 2 do local function f() break end end
return string.sub('abc', -1e300, 1e300) .. ('abc'):sub(-9, 2) .. ('abc'):sub(2, nil)
return { 3.99, -3.99, 1e300, 'x', nil, 1 }
return { { double = 1.5 }, { double = 100 }, { double = 1e100 }, { double = -1 / 0 } }
return { { big_number = '12' }, { verbatim_string = { format = 'txt', string = 'a' } } }
return { { map = { 5, { set = { a = true } } } }, { map = { a = 1 }, set = { 2 }, 3 } }
return { { double = '1', 7 }, { big_number = 1, 7 }, { map = 1, 7 }, { double = 1, ok = 'a' } }
