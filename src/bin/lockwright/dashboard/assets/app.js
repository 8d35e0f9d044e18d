'use strict'
const NOTABLE = 3_000  // a holder's own wait is shown once it has lasted this long
const CALM = 3_000     // rows change places no more often than this, and never under the pointer
const MOST = 200       // so many are listed of a long queue
const SHORT = 10_000    // shorter waits do not decide the order of the rows
const DOUBLE = 500     // a second click this soon is part of a double tap
const STATES = { deadlock: 'dead', unresponsive: 'silent', stalled: 'still' } // the server's statuses as CSS classes
const TRENDS = { growing: '↗ growing', falling: '↘ falling', steady: '→ steady' }
const WORDS = { dead: 'Deadlock', silent: 'Holder unresponsive', still: 'Stalled', good: 'Running' }

const $ = (what, within = document) => within.querySelector(what)
const CONTROLS = /(?!\n)[\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff]/gu
const printable = text => text.replace(CONTROLS, c => `\\u{${c.charCodeAt().toString(16)}}`)
const put = (node, text) => { if (node.was !== text) node.textContent = printable(node.was = text) }
const icon = (svg, name) => { if (svg.was !== name) $('use', svg).setAttribute('href', '#i-' + (svg.was = name)) }
const many = (n, one, more = one + 's') => `${n.toLocaleString('en')} ${n === 1 ? one : more}`
const pad = n => String(Math.floor(n)).padStart(2, '0')
const escape = text => printable(text).replace(/[&<>"]/g, c => `&#${c.charCodeAt()};`)
const link = name => '#/' + encodeURIComponent(name)
const narrow = matchMedia('(max-width: 760px)')

function span(ms) {
  const s = Math.floor(ms / 1000)
  if (s < 1) return '<1s'
  if (s < 60) return s + 's'
  if (s < 3600) return `${Math.floor(s / 60)}m ${pad(s % 60)}s`
  if (s < 86400) return `${Math.floor(s / 3600)}h ${pad(s / 60 % 60)}m`
  return `${Math.floor(s / 86400)}d ${pad(s / 3600 % 24)}h`
}

/// Cuts each text to `most` characters, around the place where it differs from the most similar one.
function shorten(texts, most) {
  const all = texts.map(text => Array.from(new Intl.Segmenter().segment(text), part => part.segment))
  const cut = all.map(own => {
    const differs = Math.max(...all.map(other => own.findIndex((letter, i) => letter !== other[i])))
    const from = differs < most - 3 ? 0 : Math.max(0, Math.min(differs - most / 2, own.length - most)), kept = own.slice(from, from + most)
    if (from) kept[0] = '…'
    if (from + most < own.length) kept[most - 1] = '…'
    return kept.join('')
  })
  return cut.map((text, i) => texts[cut.indexOf(text)] === texts[i] ? text : `${text} ${i + 1}`)
}

// ---- What the server said, and what it means ----

let now = 0, locks = new Map, waits = new Map, names = new Map, groups = [], batches = [], circles = [], past = [], trends = [], heard = 0, lost = '', server = '', age = 0
let readOnly = false, ownerIds = {}, namespace = '', jobs = [], jobsError = '', jobsRead = 0
const opened = Date.now()
const normal = new Set(JSON.parse(localStorage.getItem('lockwright normal') ?? '[]'))

function take(data) {
  // Whole steps of one second: each number on the page then counts on by one, however late an answer comes.
  now = Math.abs(data.now - now - 1000) < 500 ? now + 1000 : data.now
  past = data.past ?? []
  trends = data.trends
  server = data.server ?? ''
  namespace = data.namespace
  ownerIds = data.owner_ids
  age = data.age
  readOnly = data.read_only
  const someone = reader(data.locks.flatMap(lock => lock.holders.concat(lock.waiters)))
  locks = new Map
  waits = new Map                                   // actor: the locks that it waits for
  for (const lock of data.locks) {
    locks.set(lock.name, lock)
    lock.holds = lock.holders.map(someone)
    // A cache gives up its entries whatever its client waits for.
    if (lock.cache) for (const hold of lock.holds) if (hold.read) delete hold.actor
    lock.queue = lock.waiters.map(someone)
    lock.first = Infinity                           // since when the longest wait lasts
    lock.moved = 0                                  // when it was last handed over
    lock.state = lock.status === 'stalled' && normal.has(lock.name) ? '' : STATES[lock.status] ?? ''
    for (const hold of lock.holds) if (hold.since > lock.moved) lock.moved = hold.since
    for (const wait of lock.queue) {
      if (wait.since < lock.first && !lock.has_standbys) lock.first = wait.since
      waits.get(wait.actor)?.push(lock) ?? waits.set(wait.actor, [lock])
    }
  }
  circles = data.deadlocks.map(({ since, cycle }) => Object.assign(cycle.map(step =>
    ({ client: names.get(identity(step.holder)), label: step.holder.label, lock: locks.get(step.waits_for) })), { since }))
  // A task that waits within its client is in no queue, so only the cycle tells of its wait.
  for (const circle of circles) for (const { lock } of circle) Object.assign(lock, { circle, first: Math.min(lock.first, circle.since) })
  for (const { cycle } of data.deadlocks) for (const step of cycle) {
    for (const hold of locks.get(step.holds)?.holds ?? []) if (hold.ticket === step.holder.ticket) hold.next = locks.get(step.waits_for)
  }
  // A group is one row, which has its clients in place of holders.
  groups = data.groups
  for (const group of groups) {
    let name = group.pattern
    while (locks.has(name)) name += '*'
    const holds = Object.entries(group.clients).map(([id, keys]) => ({ client: shortName(id), keys }))
    locks.set(group.row = name, { name, group, holds, queue: [], permits: 1, first: Infinity, state: '' })
  }
  const counts = new Map                            // pattern: the number in the name of its latest batch
  batches = data.batches.map(batch => fold(batch, counts))
}

/// Adds the one row of a batch. Its locks have no rows unless they are searched for, but can be opened.
function fold({ pattern, locks: memberNames }, counts) {
  const members = memberNames.map(name => locks.get(name)), { status } = members[0]
  const least = values => values.reduce((a, b) => Math.min(a, b)), holds = members.map(lock => lock.holds[0])
  let name = `${pattern} (batch)`                   // without the holder, so that the next write keeps the row
  let n = counts.get(pattern) ?? 1
  while (locks.has(name)) name = `${pattern} (batch ${++n})`
  counts.set(pattern, n)
  if (status === 'stalled' && normal.has(name)) for (const lock of members) lock.state = ''
  const batch = {
    name, title: pattern, members, permits: 1,
    holds: [{ ...holds[0], ticket: undefined, since: least(holds.map(hold => hold.since)), until: least(holds.map(hold => hold.until)) }],
    queue: members.flatMap(lock => lock.queue).sort((a, b) => a.since - b.since),
    first: least(members.map(lock => lock.first)),
    moved: least(members.map(lock => lock.moved)),
    state: members.find(lock => lock.state)?.state ?? '',
  }
  for (const lock of members) lock.batch = batch
  locks.set(name, batch)
  return batch
}

const shortName = client => client.replace(/-[0-9a-f]{16}(\/kept)?$/, '')
const actorOf = info => ownerIds[info.ticket] ?? JSON.stringify([info.client, info.task, info.label])
const identity = info => JSON.stringify([info.client, actorOf(info)]) // an owner can act through several clients
const groupOf = name => locks.get(groups.find(group => group.pattern !== group.name && name.startsWith(group.name + ':'))?.row)
const keysOf = group => many(group.keys, group.is_cache ? 'cached key' : 'read lock')
const labelled = one => one.label ? `${one.client} “${one.label}”` : one.client

/// Reads what the server tells of these tickets. Who waits as one, a task or an owner, has one name while it is in sight.
function reader(tickets) {
  const oldNames = names
  names = new Map
  for (const info of tickets) {
    info.id = identity(info)
    info.actor = actorOf(info)
    names.set(info.id, oldNames.get(info.id))
  }
  const taken = new Set(names.values())
  return ({ id, actor, ticket, client, task, owner, label, since, left, permits, is_read: read }) => {
    let name = names.get(id)
    if (!name) {
      const short = shortName(client), base = `${short} #${task ?? owner ?? client.replace('/kept', '').slice(-4)}`
      name = taken.has(short) ? base : short
      for (let n = 2; taken.has(name); n++) name = `${base}.${n}`
      names.set(id, name)
      taken.add(name)
    }
    // Waiters, and servers without leases, have no `left`.
    return { client: name, actor, label, ticket, since, until: left === null ? undefined : now + left, permits, read, kept: client.endsWith('/kept') }
  }
}

const titleOf = name => locks.get(name)?.title ?? name
const outage = () => lost + (heard ? '\nShowing the last known state.' : '')
const jobsWith = status => jobs.filter(job => job.status === status)
const markOf = lock => lock?.has_standbys ? 'good' : lock?.state ?? ''
const count = lock => lock.holds.length
const queued = lock => lock.queue.length
const used = lock => lock.holds.reduce((sum, hold) => sum + (hold.permits ?? 1), 0)

/// The lock that a holder of `lock` itself waits for, and not just now.
const beyond = (lock, { actor, next }) => next ?? waits.get(actor)?.find(other =>
  other !== lock && other.queue.some(wait => wait.actor === actor && now - wait.since >= NOTABLE))

function holder(lock) {
  if (lock.group) return `${keysOf(lock.group)} · ${count(lock) > 1 ? many(count(lock), 'client') : lock.holds[0].client}`
  if (lock.members) return `${many(lock.members.length, 'lock')} · ${labelled(lock.holds[0])}`
  if (lock.is_paused) return `paused · ${used(lock)} of ${lock.permits}`
  if (lock.permits > 1) return `${used(lock)} of ${lock.permits}`
  if (count(lock) > 1) return many(count(lock), 'reader')
  const [hold] = lock.holds
  return hold ? labelled(hold) + (hold.kept ? ' (kept)' : hold.read ? ' (read)' : '') : 'none'
}

// ---- The state of the whole, above ----

function drawTop() {
  const tally = { dead: 0, silent: 0, still: 0 }
  const sick = []
  let waiters = 0, standbys = 0, wrong = 0
  for (const lock of locks.values()) {
    if (lock.state && !lock.batch) sick.push(lock)
    if (lock.members) continue                      // its locks count for themselves
    if (lock.state) { tally[lock.state]++; wrong++ }
    if (lock.has_standbys) standbys += queued(lock); else waiters += queued(lock)
  }
  const names = sick.sort((a, b) => a.first - b.first).slice(0, 3).map(lock => titleOf(lock.name)).join(', ')
  const stopped = jobsWith('future'), ahead = jobsWith('ahead')
  const worst = lost ? 'lost' : Object.keys(tally).find(kind => tally[kind]) ?? (stopped.length ? 'still' : 'good')
  const time = new Date(heard || opened).toLocaleTimeString('en-GB')
  const title = lost ? `No response since ${time}`
    : circles.length ? (circles.length > 1 ? `${circles.length} deadlocks` : 'Deadlock')
    : wrong ? `${many(wrong, 'lock')} to check` : stopped.length ? `${many(stopped.length, 'scheduled job')} stopped` : ahead.length ? 'No lock is stuck' : 'Nothing is stuck'
  const hint = ahead.length ? `${ahead.length > 1 ? many(ahead.length, 'job') : `The job “${ahead[0].name}”`} may be skipped, because of a record that is ahead of the clock.` : ''
  const keys = is_cache => groups.reduce((sum, group) => sum + (group.is_cache === is_cache ? group.keys : 0), 0)
  const totals = locks.size ? `${many(locks.size - groups.length - batches.length + keys(false), 'lock')} held, ${many(waiters, 'waiter')}` +
    (standbys ? `, ${standbys} on standby` : '') + (keys(true) ? `, ${many(keys(true), 'cached key')}` : '') : ''
  put($('#verdict span'), title)
  icon($('#verdict svg'), worst)
  put($('#brief span'), title)
  icon($('#brief svg'), worst)
  $('#verdict').className = $('#brief').className = worst === 'lost' ? 'dead' : worst
  const why = circles.length ? story(circles[0]) : wrong ? names + (sick.length > 3 ? ` and ${sick.length - 3} more` : '') : totals
  put($('#why'), lost ? outage() : [why, hint].filter(Boolean).join('\n'))
  put($('#verdict small'), lost ? span(Date.now() - (heard || opened)) : circles.length ? span(now - circles[0].since) : '')
  put($('#server'), server)
  put($('#scope'), (namespace ? ` · namespace ${namespace}` : '') + (readOnly ? ' (read-only)' : '') + (age > 5000 ? `, ${span(age)} ago` : ''))
  put($('#totals'), wrong && !lost ? ` · ${totals}` : '')
  document.title = (worst === 'good' ? '' : title + ' · ') + 'lockwright'
  document.body.classList.toggle('old', !!lost)
  const colour = { good: '1f6d78', dead: 'd0452b', lost: '888' }[worst] ?? 'd08a10'
  const picture = `data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'><path fill='%23${colour}' d='M0 1h7v14H0zM9 1h2v14H9zM13 1h2v14h-2z'/></svg>`
  if ($('#icon').was !== picture) $('#icon').href = $('#icon').was = picture

  const kinds = Object.keys(tally).filter(kind => tally[kind] || kind === only)
  fit($('#kinds'), lost ? [] : kinds, () => {
    const button = make('button', '<svg class="i" aria-hidden="true"><use/></svg><span></span>')
    button.onclick = () => { only = only === button.kind ? '' : button.kind; arrange(); draw() }
    return button
  }, (button, kind) => {
    button.kind = button.className = kind
    button.setAttribute('aria-pressed', only === kind)
    icon(button.children[0], kind)
    put(button.children[1], `${tally[kind]} ${{ dead: 'in a deadlock', silent: 'unresponsive', still: 'stalled' }[kind]}`)
  })
  drawRing($('#rings'), circles[0])
  $('#past').hidden = past.length < 2
  if (past.length > 1) [0, 1].forEach(drawPast)
}

function story(circle) {
  const names = circle.map(step => step.client)
  if (names.length === 1) return `${names[0]} waits for a nested run that needs its lock.`
  if (new Set(names).size === 1) return `${names.length} calls in ${names[0]} wait for each other.`
  return names.length === 2 ? `${names[0]} and ${names[1]} wait for each other.` : `${names.length} holders wait for each other in a cycle.`
}

function drawRing(box, circle) {
  const key = circle ? circle.map(step => labelled(step) + ' ' + step.lock.name).join(' ') : ''
  if (box.was === key) return
  box.was = key
  if (!circle) return box.replaceChildren()
  const n = circle.length, two = n === 2, r = two ? 47 : 62, cx = 192, cy = two ? 82 : 104
  const at = (turn, far = r) => [cx + far * Math.cos(turn), cy + far * Math.sin(turn)].map(x => x.toFixed(1))
  const start = two ? Math.PI : -Math.PI / 2, step = 2 * Math.PI / n
  const label = (turn, text, below) => {
    const [x, y] = at(turn, r + 15), side = Math.cos(turn), drop = below ? 10 * Math.sin(turn) - 2.5 : 3 * Math.sin(turn) + 4.5
    return `<text x="${x}" y="${+y + drop}" text-anchor="${side > .2 ? 'start' : side < -.2 ? 'end' : 'middle'}">${escape(text)}${below ? `<tspan x="${x}" dy="15">${escape(below)}</tspan>` : ''}</text>`
  }
  const clients = shorten(circle.map(step => step.client), 16), labels = shorten(circle.map(step => step.label ?? ''), 16)
  const lockNames = shorten(circle.map(step => step.lock.name), two ? 36 : n === 3 ? 16 : 14)
  box.innerHTML = `<svg class="ring" viewBox="0 0 384 ${2 * cy}" role="group" aria-label="${escape(circle.map(s => `${labelled(s)} waits for ${s.lock.name}`).join(', '))}">
    <marker id="tip" viewBox="0 0 8 8" refX="6" refY="4" markerWidth="8" markerHeight="8" markerUnits="userSpaceOnUse" orient="auto"><path d="M0 0l8 4-8 4z"/></marker>` +
    circle.map(({ lock }, i) => {
      const turn = start + i * step, gap = 11 / r
      return `<path marker-end="url(#tip)" d="M${at(turn + gap)}A${r} ${r} 0 ${+(n === 1)} 1 ${at(turn + step - gap)}"/><circle cx="${at(turn)[0]}" cy="${at(turn)[1]}" r="5"/>` +
        label(turn, clients[i], labels[i]) + (n > 6 ? '' : `<a href="${link(lock.name)}"><title>${escape(lock.name)}</title>${label(turn + step / 2, lockNames[i])}</a>`)
    }).join('') + '</svg>'
}

function drawPast(which) {
  const figure = $('#past').children[which], line = $('line', figure)
  const values = past.map(slice => slice[which]), most = Math.max(...values) * 1.1 || 1, from = 60 - values.length
  const say = which ? n => `${(n / 10).toFixed(n < 100 ? 1 : 0)}/s` : n => n < 1000 ? `${n}ms` : n < 60_000 ? `${(n / 1000).toFixed(1)}s` : span(n)
  const i = figure.at === undefined ? -1 : Math.min(values.length - 1, Math.max(0, figure.at - from))
  // The chart has only the waits that have ended, and those for a stuck lock do not.
  const stuck = which || i >= 0 ? 0 : [...locks.values()].reduce((longest, lock) => lock.state ? Math.max(longest, now - lock.first) : longest, 0)
  put($('b', figure), stuck ? span(stuck) : say(values.at(i)))
  put($('span', figure), stuck ? 'still waiting' : i < 0 ? TRENDS[trends[which]] : span((values.length - i) * 10_000 - 10_000).replace('<1s', 'just now').replace(/s$/, 's ago'))
  $('span', figure).className = stuck || i < 0 && !which && trends[which] === 'growing' ? 'silent' : 'soft'
  line.toggleAttribute('hidden', i < 0)
  line.setAttribute('transform', `translate(${i + from})`)
  const path = 'M' + values.map((n, i) => `${i + from} ${(40 - 40 * n / most).toFixed(1)}`).join('L')
  if (figure.was === path) return
  figure.was = path
  const [stroke, area] = figure.querySelectorAll('path')
  stroke.setAttribute('d', path)
  area.setAttribute('d', `${path}L59 40L${from} 40`)
}

// ---- Scheduled jobs ----

function drawJobs() {
  const box = $('#jobs'), stopped = jobsWith('future').length, ahead = jobsWith('ahead').length, old = Date.now() - jobsRead
  if ((stopped > (box.stopped ?? 0) || findsJob() && sought !== box.sought) && !box.open) box.open = box.brief = true
  if (box.brief && !((stopped || findsJob()) && box.open)) box.open = box.brief = false
  const brief = box.brief && !sought                // it has opened by itself, for the stopped jobs
  const some = jobs.filter(job => brief ? job.status === 'future' : has(job.name)).sort((a, b) => (b.status === 'future') - (a.status === 'future') || !a.status - !b.status)
  box.hidden = !jobs.length && (!jobsError || !!lost)
  $('button', box).hidden = !brief || stopped === jobs.length
  Object.assign(box, { stopped, sought })
  put($('summary', box), jobsError ? 'Scheduled jobs could not be read' : many(jobs.length, 'scheduled job') + (stopped ? `, ${stopped} stopped` : '') +
    (ahead ? `, ${ahead} ahead of the clock` : '') + (old > 7000 ? `, as of ${span(old)} ago` : ''))
  fit($('tbody', box), some.slice(0, MOST), () => make('tr', '<td></td>'.repeat(4)), (row, { name, slot, time, status, advice }) => {
    const when = slot === null ? '' : slot > now ? `in ${span(slot - now)}` : `${span(now - slot)} ago`
    for (const [i, text] of [name, time ?? 'none', when, advice ?? ''].entries()) put(row.children[i], text)
    row.lastChild.className = status === 'future' ? 'dead' : 'soft'
  })
  put($('p', box), jobsError || (some.length > MOST ? `and ${(some.length - MOST).toLocaleString('en')} more` : ''))
}

async function lookAtJobs() {
  try {
    const answer = await fetch('slots' + location.search, { cache: 'no-store' }), said = await answer.json()
    if (answer.ok) { jobs = said; jobsRead = Date.now() - 1000 * answer.headers.get('Age') }
    jobsError = said.error ?? ''
  } catch { jobsError = 'The dashboard server is not responding.' }
  setTimeout(lookAtJobs, document.hidden ? 30_000 : 3000)
}

// ---- The list: only the rows in sight exist ----

const list = $('#list'), find = $('#find'), shown = new Map, spare = []
let order = [], settled = 0, touched = 0, only = '', sought = '', at = '', made = 0, wrong = ''

const has = name => name.toLowerCase().includes(sought)
const findsJob = () => !!sought && jobs.some(job => has(job.name))
const among = clients => clients.map(labelled).find(has)

function arrange() {
  sought = find.value.trim().toLowerCase()
  const matches = lock => lock.batch ? has(lock.name) && !has(lock.batch.name)
    : has(lock.name) || lock.group && lock.group.pattern !== lock.group.name && sought.startsWith(lock.group.name.toLowerCase() + ':') || among(lock.holds) || among(lock.queue)
  const some = [...locks.values()].filter(lock => (!only || lock.state === only) && matches(lock))
  // What is wrong, then long waits, the longest first, then short waits and running jobs. The rest by name, so that it stays where it is.
  const rank = new Map(some.map(lock => [lock, lock.state ? lock.first - 1e15 : now - lock.first >= SHORT ? lock.first : now - lock.first >= 1000 || lock.has_standbys ? 1e15 : 2e15]))
  order = some.sort((a, b) => rank.get(a) - rank.get(b) || (a.name < b.name ? -1 : 1)).map(lock => lock.name)
  settled = performance.now()
}

function draw() {
  const high = narrow.matches ? 60 : 38, top = list.getBoundingClientRect().top
  const from = Math.max(0, Math.floor(-top / high) - 6), to = Math.min(order.length, Math.ceil((innerHeight - top) / high) + 6)
  if (list.tall !== order.length * high) list.style.height = (list.tall = order.length * high) + 'px'
  const sight = new Set(order.slice(from, to))
  for (const [name, row] of shown) if (!sight.has(name)) { row.remove(); shown.delete(name); spare.push(row) }
  let i = from
  for (const name of sight) {
    let row = shown.get(name)
    if (!row) {
      shown.set(name, row = spare.pop() ?? newRow())
      list.append(row)
    }
    drawRow(row, name, i, i * high)
    i++
  }
  document.body.classList.toggle('down', top < 130)
  const empty = !order.length && (heard || lost) && !findsJob()
  $('#none').hidden = !empty
  $('#heads').hidden = !order.length
  if (empty) {
    const all = !locks.size
    put($('#none h2'), lost && !heard ? 'Nothing to show yet' : all ? 'No locks yet' : 'Nothing found')
    put($('#none p'), lost && !heard ? 'Retrying every second.' : all ? 'A lock appears here while a program holds it.' : `No lock, client or job matches${find.value ? ` “${find.value}”` : ''}.`)
    $('#none button').hidden = all
  }
}

function newRow() {
  const row = make('div', '<span class="wait"></span><span class="name"><b class="cut"></b><span class="tag"><svg class="i" aria-hidden="true"><use/></svg><span></span></span></span><span class="cut"><span></span><span class="soft"></span></span><span class="soft"></span><span class="line"><span></span><i></i><i></i><i></i></span>')
  row.className = 'row'
  row.id = 'row' + made++
  row.setAttribute('role', 'option')
  const [wait, name, by, held, line] = row.children
  row.parts = { wait, name: name.children[0], tag: name.children[1], by: by.children[0], then: by.children[1], held, line }
  return row
}

function drawRow(row, name, i, y) {
  const lock = locks.get(name), { parts } = row, state = lock?.state ?? ''
  if (row.y !== y) row.style.transform = `translateY(${row.y = y}px)`
  if (row.name !== name) parts.name.title = printable(row.name = name)
  put(parts.name, titleOf(name))
  const chosen = String(name === at)
  if (row.chosen !== chosen) row.setAttribute('aria-selected', row.chosen = chosen)
  if (chosen === 'true') list.setAttribute('aria-activedescendant', row.id)
  if (row.i !== i) row.setAttribute('aria-posinset', (row.i = i) + 1)
  if (row.of !== order.length) row.setAttribute('aria-setsize', row.of = order.length)
  row.classList.toggle('gone', !lock)
  row.classList.toggle('last', !!state && !locks.get(order[i + 1])?.state)
  const mark = markOf(lock)
  parts.tag.hidden = !mark
  if (mark) {
    parts.tag.className = 'tag ' + mark
    icon(parts.tag.children[0], mark)
    put(parts.tag.children[1], WORDS[mark] + (state === 'silent' && !lost ? `, expires in ${span(ends(lock))}` : ''))
  }
  const hold = lock?.holds[0], next = lock?.holds.length === 1 && beyond(lock, hold)
  put(parts.wait, (lock?.queue.length || lock?.circle) && !lock.has_standbys ? span(now - lock.first) : '')
  parts.wait.classList.toggle('soft', !lock || now - lock.first < SHORT)
  put(parts.by, lock ? holder(lock) : 'free')
  const waiter = lock && sought && among(lock.queue)
  const found = lock && sought && !has(name) && !has(holder(lock)) && (among(lock.holds) ?? (waiter && waiter + ' waits'))
  put(parts.then, found ? ` · ${found}` : next ? ` waits for ${next.name}` : lock?.has_standbys ? ` · ${queued(lock)} on standby` : '')
  put(parts.held, hold && !lock.group ? span(now - Math.min(...lock.holds.map(hold => hold.since))) : '')
  const [n, held, free, queue] = parts.line.children
  put(n, lock && queued(lock) ? queued(lock).toLocaleString('en') : '')
  amount(held, lock && !lock.group ? Math.min(20, lock.permits > 1 ? used(lock) : count(lock)) : 0)
  amount(free, lock?.permits > 1 ? Math.min(20, lock.permits - used(lock)) : 0)
  amount(queue, lock ? Math.min(40, queued(lock)) : 0)
}

const ends = lock => Math.max(...lock.holds.map(hold => hold.until)) - now
const amount = (node, n) => { if (node.was !== n) node.style.setProperty('--n', node.was = n) }

function make(tag, html) {
  const node = document.createElement(tag)
  node.innerHTML = html
  return node
}

/// Makes the children of `box` match `items`, and keeps those that are there.
function fit(box, items, create, fill) {
  while (box.children.length > items.length) box.lastChild.remove()
  items.forEach((item, i) => fill(box.children[i] ?? box.appendChild(create()), item, i))
}

// ---- One lock, opened ----

const panel = $('#lock'), ask = $('#ask')
const open = () => { try { return decodeURIComponent(location.hash.slice(2)) } catch { return '' } }

function drawLock() {
  const lock = locks.get(open()) ?? groupOf(open()), name = lock?.name ?? open()
  panel.hidden = !name
  document.documentElement.classList.toggle('open', !!name)
  if (!name) return
  const state = markOf(lock), box = $('#state'), usual = normal.has(name)
  put($('h2', panel), titleOf(name))
  $('#stale').hidden = !lost
  put($('#stale'), lost && outage())
  box.hidden = !state && !usual
  box.className = state
  icon($('svg', box), state || 'good')
  put($('.tag span', box), WORDS[state] ?? 'Long waits are normal here')
  put($('p', box), {
    dead: () => `${story(lock.circle)} Release one of these locks to break the deadlock.`,
    silent: () => 'Its lease is no longer renewed.' + (lost ? '' : ` The lock expires in ${span(ends(lock))}.`),
    still: () => `The lock has waiters, and its holder has not changed for ${span(now - lock.moved)}.`,
    good: () => 'This is a scheduled job. If it fails, a standby host takes over.',
  }[state]?.() ?? '')
  drawRing($('#ring'), lock?.circle)
  $('#fine').hidden = state !== 'still' && !usual
  put($('#fine'), usual ? 'Warn me again' : 'This is normal')

  const [held, queue] = panel.querySelectorAll('h3 span:nth-child(2)'), shared = lock?.holds.length > 1 && lock.holds.every(hold => hold.read)
  const dense = lock?.holds.length > 3
  $('#each').hidden = readOnly || !shared
  $('#each').tickets = lock?.holds.map(hold => hold.ticket)
  $('#holds').className = dense ? 'dense' : ''
  put(held, !lock?.holds.length ? 'none' : lock.group ? keysOf(lock.group) : lock.permits > 1 || count(lock) > 1 ? holder(lock) : '')
  fit($('#holds'), lock?.holds ?? [], () => make('li', '<b class="cut"></b><span></span><button>Release</button><span class="soft"><span></span><a></a></span>'), (row, hold) => {
    const next = beyond(lock, hold), [text, other] = row.children[3].children
    put(row.children[0], labelled(hold))
    put(row.children[1], lock.group ? many(hold.keys, 'key') : span(now - hold.since))
    row.children[2].tickets = [hold.ticket]
    row.children[2].hidden = readOnly || !hold.ticket
    row.title = printable(hold.ticket ?? '')
    row.children[2].setAttribute('aria-label', `Release ${printable(hold.client)}`)
    const lease = hold.until && !lost ? `${hold.kept ? 'kept for' : 'lease'} ${span(hold.until - now)}` : hold.kept && 'kept'
    put(text, [hold.permits > 1 && hold.permits + ' permits', lease, next && 'waits for '].filter(Boolean).join(' · '))
    put(other, next?.name ?? '')
    if (next) other.href = link(next.name); else other.removeAttribute('href')
  })
  put($('#waiting'), lock?.has_standbys ? 'On standby' : 'Queue')
  put(queue, lock && queued(lock) ? String(queued(lock)) : 'none')
  const mixed = lock?.holds.concat(lock.queue).some(one => one.read)
  fit($('#queue'), lock?.queue.slice(0, MOST) ?? [], () => make('li', '<span class="soft"></span><span class="cut"></span><span class="soft"></span><span></span>'), (row, wait, i) => {
    put(row.children[0], String(i + 1))
    put(row.children[1], labelled(wait))
    put(row.children[2], mixed ? (wait.read ? 'reads' : 'writes') : '')
    put(row.children[3], span(now - wait.since))
  })
  put($('#more'), lock && queued(lock) > MOST ? `and ${(queued(lock) - MOST).toLocaleString('en')} more` : '')
  drawMembers(lock?.members ?? [])
  if (ask.open) drawAsk()
}

function drawMembers(members) {
  const box = $('#members')
  box.hidden = !members.length
  put($('h3 span + span', box), members.length.toLocaleString('en'))
  fit($('ol', box), members.slice(0, MOST), () => make('li', '<a class="cut"></a><span class="soft"></span>'), (row, lock) => {
    put(row.children[0], lock.name)
    row.children[0].href = link(lock.name)
    put(row.children[1], queued(lock) ? many(queued(lock), 'waiter') : '')
  })
  put($('p', box), members.length > MOST ? `and ${(members.length - MOST).toLocaleString('en')} more, which the search finds` : '')
}

/// Says what a release will do, as long as it is asked.
function drawAsk() {
  const lock = locks.get(ask.name), losers = lock?.holds.filter(hold => ask.tickets.includes(hold.ticket)) ?? []
  const who = losers.length > 1 ? `All ${many(losers.length, 'reader')}` : losers[0] && labelled(losers[0]), queue = lock?.queue ?? []
  const actors = new Set(losers.map(hold => hold.actor).filter(Boolean)), staying = lock?.holds.length - losers.length
  const others = [...locks.values()].filter(other => other !== lock && !other.members && other.holds.some(hold => actors.has(hold.actor)))
  put($('h2', ask), `Release ${ask.name}?`)
  // The queue does not tell who is next: a waiter may be dead, need other locks too, or lose to a newcomer.
  const lines = !who ? ['It has already been released.'] : [
    `${who} ${losers.length > 1 ? 'lose' : 'loses'} ${lock.permits > 1 ? 'its permit' : 'the lock'} now.`,
    others.length && `${losers.length > 1 ? 'They also hold' : 'It also holds'} ${others.length > 1 ? many(others.length, 'other lock') + ', such as ' : ''}${others[0].name}. A holder that stops, as lockwright run does, frees all its locks.`,
    staying && lock.permits === 1 ? `The lock stays held by ${many(staying, 'other reader')}.`
      : queue.length > 1 ? `Any of ${many(queue.length, 'waiter')} may acquire it.` : queue.length ? `${labelled(queue[0])} is waiting, and may acquire it.` : 'There are no waiters.',
    queue.length && `${staying && lock.permits === 1 ? "If the remaining readers release it, a writer's" : "The next holder's"} work may overlap until ${losers.length > 1 ? 'the readers are' : losers[0].client + ' is'} notified.`].filter(Boolean)
  fit($('ul', ask), lines, () => make('li', ''), put)
  $('#yes').disabled = !who
}

let doubt                                           // the latest release, if its outcome is unknown

ask.onclose = async () => {
  if (ask.returnValue !== 'yes') return
  const { name, tickets } = ask
  tell(`Releasing ${name}…`, 15_000)
  const request = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ name, tickets }), signal: AbortSignal.timeout(15_000) }
  const said = await fetch('release' + location.search, request).then(answer => answer.json()).catch(() => null)
  // A proxy's own error does not tell whether it has forwarded the request.
  if (said?.may_have_released === false) tell(`Not released: ${said.error}`)
  else if (said?.released !== undefined) tell(said.released ? `Released ${name}` : `${name} was already released`)
  else { tell(''); doubt = { name, since: Date.now(), cause: said?.may_have_released ? said.error : 'no response' }; drawDoubt() }
}

/// Stays until it is clicked, because a blind retry would release the next holder.
function drawDoubt() {
  if (!doubt) return
  const lock = locks.get(doubt.name)
  const state = lost || heard - age < doubt.since ? 'Its current holder is not known yet' : lock?.holds.length ? `It is now held by ${lock.holds.slice(0, 3).map(labelled).join(', ')}${count(lock) > 3 ? ' and others' : ''}` : 'It is now free'
  put($('#said'), `${doubt.name} may or may not have been released (${doubt.cause}). ${state}.`)
}

function tell(text, time = 5000) {
  doubt = undefined
  put($('#said'), text)
  clearTimeout(tell.end)
  if (text) tell.end = setTimeout(tell, time, '')
}

// ---- Hands on keyboard, mouse and glass ----

function go(name) {
  at = name || at
  history[open() ? 'replaceState' : 'pushState'](null, '', name ? link(name) : location.pathname + location.search)
  if (!name && panel.contains(document.activeElement)) list.focus({ preventScroll: true })
  drawLock(); draw()
  if (name && narrow.matches) $('#shut').focus()
}

function move(by) {
  const i = Math.max(0, Math.min(order.length - 1, order.indexOf(at) + by)), high = narrow.matches ? 60 : 38
  if (!order.length) return
  at = order[i]
  touched = performance.now()
  const y = list.getBoundingClientRect().top + i * high, roof = narrow.matches ? $('header').offsetHeight : 84
  if (y < roof) scrollBy(0, i ? y - roof : -scrollY); else if (y + high > innerHeight) scrollBy(0, y + high - innerHeight)
  list.focus({ preventScroll: true })
  if (open()) go(at); else draw()
}

// The second half of a double tap would hit whatever the first has put under the finger.
let switched = -Infinity
addEventListener('click', event => {
  if (event.timeStamp - switched < DOUBLE) { event.preventDefault(); event.stopPropagation() }
  else if (event.target.tickets || event.target.closest(narrow.matches ? '#ask button, #list .row' : '#ask button')) switched = event.timeStamp
}, true)
addEventListener('keydown', event => {
  const { key, target } = event, free = target === find || target === list || target === document.body
  if (ask.open || event.ctrlKey || event.metaKey || event.altKey) return
  if (key === '/' && target !== find) find.focus(), find.select()
  else if (key === 'Escape' && open()) go('')
  else if (key === 'Escape' && (find.value || only)) all()
  else if (key === 'Escape') find.blur()
  else if (free && (key === 'ArrowDown' || key === 'ArrowUp')) move(key === 'ArrowDown' ? 1 : -1)
  else if (target === list && (key === 'Home' || key === 'End')) move(key === 'End' ? Infinity : -Infinity)
  else if (free && key === 'Enter' && (target === find ? order[0] : at)) go(target === find ? order[0] : at)
  else return
  event.preventDefault()
})
function all() { find.value = only = ''; arrange(); drawJobs(); draw(); drawTop() }
find.oninput = () => { arrange(); drawJobs(); draw() }
$('#jobs').ontoggle = () => { drawJobs(); draw() }
$('#jobs button').onclick = () => { $('#jobs').brief = false; drawJobs(); draw() }
list.onclick = event => { const row = event.target.closest('.row'); if (row) go(row.name) }
list.onpointermove = () => { touched = performance.now() }
$('#none button').onclick = all
$('#said').onclick = () => tell('')
$('#shut').onclick = () => go('')
$('#fine').onclick = () => {
  const name = open()
  if (!normal.delete(name)) normal.add(name)
  localStorage.setItem('lockwright normal', JSON.stringify([...normal]))
  $('#fine').hidden = true
}
panel.onclick = ({ target }) => {
  if (!target.tickets) return
  Object.assign(ask, { name: open(), tickets: target.tickets, returnValue: '' })
  drawAsk()
  ask.showModal()
}
for (const figure of $('#past').children) {
  figure.onpointermove = event => { const box = $('svg', figure).getBoundingClientRect(); figure.at = Math.round(59 * (event.clientX - box.left) / box.width); drawTop() }
  figure.onpointerleave = () => { delete figure.at; drawTop() }
}
addEventListener('hashchange', () => { at = open() || at; drawLock(); draw() })
addEventListener('scroll', draw, { passive: true })
addEventListener('resize', draw)

// ---- Once a second ----

function update() {
  const sick = [...locks.values()].filter(lock => lock.state).map(lock => lock.name + lock.state).join()
  const quiet = performance.now() - touched > 3000
  if (!order.length || quiet && (sick !== wrong || performance.now() - settled > CALM)) { arrange(); wrong = sick }
  drawTop(); drawJobs(); draw(); drawLock(); drawDoubt()
}

let due = performance.now(), next = 0
async function look() {
  let data
  next = 0
  try {
    const answer = await fetch('overview' + location.search, { cache: 'no-store', signal: AbortSignal.timeout(5000) })
    if (answer.status === 401) return location.reload() // another start has another token
    const said = await answer.json()
    if (!answer.ok) throw Error(said.error)
    data = said
    lost = ''
  } catch (error) { lost = error.name === 'Error' ? error.message + '.' : 'The dashboard server is not responding.' }
  due = Math.max(due + (document.hidden ? 10_000 : 1000), performance.now())
  next = setTimeout(look, due - performance.now())
  if (data) { take(data); heard = Date.now() }
  update()
}
document.onvisibilitychange = () => { if (!document.hidden && next) { clearTimeout(next); due = performance.now(); look() } }
look()
lookAtJobs()
