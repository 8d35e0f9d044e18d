--[[
  What the client knows of the server's epoch (see epoch.v1.lua). It is an optional last argument:

    <p or -><c, l or -> <began> <key>

    p          pin: a hash has no expiry while it is held, so that no volatile-* policy evicts it
    c          the epoch is closed
    l          it is open, and the client has known an earlier one (see rejoin.lua)
    began      when the epoch began, in microseconds, as 16 digits
    key        the epoch's key, or nothing if a script cannot read it. It is in another slot

  A flush breaks no connection, so a client cannot know of one. A request that finds a hash, a hold
  or its queue entry missing therefore reads that key, and replies `closed` unless the epoch is open.
]]

local epoch, pins = ARGV[#ARGV], false

do
  -- No other last argument has a space there.
  local first, _, third = epoch:byte(1, 3)
  if third == 32 then
    ARGV[#ARGV], pins = nil, first == 112 -- luacheck: ignore 122
  else
    epoch = ''
  end
end

