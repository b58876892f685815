//! Geospatial indexes: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Geo {
    GeoAdd = 95 {
        name: "geoadd", arity: -5, flags: GROW,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Scores,
        complexity: "O(N*log(M)) of N members given, M in the set", between_clusters: LATER_SCORE,
        syntax: "key [NX | XX] [CH] (longitude latitude member)...",
        summary: "Adds members with longitudes and latitudes to a sorted set, with NX, XX and CH.",
    }
    GeoPos = 96 {
        name: "geopos", arity: -2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N members given", between_clusters: LOCAL,
        syntax: "key [member]...",
        summary: "The coordinates of members.",
    }
    GeoHash = 97 {
        name: "geohash", arity: -2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N members given", between_clusters: LOCAL,
        syntax: "key [member]...",
        summary: "Geohashes of members, as other systems know them.",
    }
    GeoDist = 98 {
        name: "geodist", arity: -4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key member other-member [M | KM | FT | MI]",
        summary: "How far two members are from each other.",
    }
    GeoSearch = 99 {
        name: "geosearch", arity: -7, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N+log(M)) of N members in cells that cover what is asked for, M in the set",
        between_clusters: LOCAL,
        syntax: "key (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS radius | BYBOX \
            width height) (M | KM | FT | MI) [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] \
            [WITHDIST] [WITHHASH]",
        summary: "Members within a circle or a box, with COUNT, ANY, ASC, DESC, WITHCOORD, \
            WITHDIST and WITHHASH.",
    }
    GeoSearchStore = 100 {
        name: "geosearchstore", arity: -8, flags: GROW,
        place: Group, split: No, keys: TWO, access: [REPLACES, READS],
        events: Stored("geosearchstore"),
        complexity: "O(N+log(M)) of N members in cells that cover what is asked for, M in the set",
        between_clusters: STORES,
        syntax: "destination source (FROMMEMBER member | FROMLONLAT longitude latitude) (BYRADIUS \
            radius | BYBOX width height) (M | KM | FT | MI) [ASC | DESC] [COUNT count [ANY]] \
            [STOREDIST]",
        summary: "Stores what GEOSEARCH returns, with places or, if STOREDIST, distances as \
            scores.",
    }
    GeoRadius = 101 {
        name: "georadius", arity: -6, flags: GROW_MOVABLE,
        place: Group, split: No, keys: AROUND, access: [READS, REPLACES], events: GeoRadius,
        complexity: "O(N+log(M)) of N members in cells that cover the circle, M in the set",
        between_clusters: STORES_IF_ASKED,
        syntax: "key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] \
            [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE destination | STOREDIST \
            destination]",
        summary: "Members within a circle around a place, or with STORE or STOREDIST a sorted set \
            of them; an old form of GEOSEARCH and GEOSEARCHSTORE.",
    }
    GeoRadiusByMember = 102 {
        name: "georadiusbymember", arity: -5, flags: GROW_MOVABLE,
        place: Group, split: No, keys: AROUND_MEMBER, access: [READS, REPLACES], events: GeoRadius,
        complexity: "O(N+log(M)) of N members in cells that cover the circle, M in the set",
        between_clusters: STORES_IF_ASKED,
        syntax: "key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT \
            count [ANY]] [ASC | DESC] [STORE destination | STOREDIST destination]",
        summary: "Members within a circle around another one, or with STORE or STOREDIST a sorted \
            set of them; an old form of GEOSEARCH and GEOSEARCHSTORE.",
    }
    GeoRadiusRo = 103 {
        name: "georadius_ro", arity: -6, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N+log(M)) of N members in cells that cover the circle, M in the set",
        between_clusters: LOCAL,
        syntax: "key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] \
            [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
        summary: "Members within a circle around a place; an old form of GEOSEARCH.",
    }
    GeoRadiusByMemberRo = 104 {
        name: "georadiusbymember_ro", arity: -5, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N+log(M)) of N members in cells that cover the circle, M in the set",
        between_clusters: LOCAL,
        syntax: "key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT \
            count [ANY]] [ASC | DESC]",
        summary: "Members within a circle around another one; an old form of GEOSEARCH.",
    }
}}}}

pub(super) use rows;
