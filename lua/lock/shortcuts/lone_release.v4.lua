-- A lone release without waiters needs no definitions, which would add half to its cost.
if ARGV[1] == 'release' and not KEYS[3] and redis.call('EXISTS', KEYS[2]) == 0 then
  return redis.call('HDEL', KEYS[1], ARGV[2], (ARGV[2]:gsub('^[^:]*', '%0/kept'))) > 0 and 'done' or 'gone'
end

